"""The kit must fail faulty connectors. Each passes the same scenario without its fault."""

import json
from typing import Annotated

import pytest

from conveyor_connectors import Connector, ConnectorType, Flag, Mark
from conveyor_connectors.testing import SinkConformance, SourceConformance
from conveyor_sdk import sink, source


class Spool(Connector):
    """A queue with a file for each message. Acknowledging a message deletes its file."""

    connector_type = ConnectorType("spool", "source")

    path: Annotated[str, Mark.PATH, Mark.ORIGIN]
    acknowledges_early: Flag = False
    skips_a_row: Flag = False
    ignores_resume: Flag = False

    def build(self, stage):
        def files():
            return sorted(stage.policy.readable(self.path).iterdir())

        def acknowledge(position):
            for file in files():
                if file.name <= position:
                    file.unlink()

        @source(name=stage.service, bounded=True)
        async def spool(resume):
            resume = None if self.ignores_resume else resume
            if resume and self.acknowledges_early:
                acknowledge(resume)
            unread = [file for file in files() if file.name > (resume or "")]
            for file in unread[1:] if resume and self.skips_a_row else unread:
                yield file.read_bytes(), file.name

        spool.ended(acknowledge)
        return spool


class Lines(Connector):
    """Appends records to a file."""

    connector_type = ConnectorType("lines", "sink")

    path: Annotated[str, Mark.PATH]
    responds_before_flushing: Flag = False

    def build(self, stage):
        file = stage.resources.enter_context(stage.policy.writable(self.path).open("ab"))

        @sink(name=stage.service)
        def lines(records: list[bytes]):
            file.writelines(record + b"\n" for record in records)
            if not self.responds_before_flushing:
                file.flush()

        return lines


class SpoolCase(SourceConformance):
    connector, promises = Spool, ("bounded", "paths")

    def create(self, place):
        return {"path": place.directory, **self.faults}

    def seed(self, place, rows):
        for row in rows:
            (place.directory / f"{row['id']:06}").write_text(json.dumps(row))


class LinesCase(SinkConformance):
    connector, promises = Lines, ("paths",)

    def create(self, place):
        return {"path": place.directory / "out", **self.faults}

    def read(self, place):
        return [json.loads(line) for line in place.config["path"].read_text().splitlines()]


def run(case_class, name, directory, **faults):
    case = case_class()
    case.faults = faults
    (scenario,) = [one for one in case.scenarios() if one.name == name]
    directory.mkdir()
    case.test_conformance(scenario, directory)


@pytest.mark.parametrize(
    ("case", "fault", "scenario"),
    [
        (SpoolCase, "acknowledgesEarly", "acknowledges_only_committed_rows"),
        (SpoolCase, "skipsARow", "resumes_from_every_position"),
        (LinesCase, "respondsBeforeFlushing", "responds_only_after_writing"),
        pytest.param(
            LinesCase,
            "respondsBeforeFlushing",
            "acknowledged_rows_survive_a_kill",
            marks=pytest.mark.long,
        ),
    ],
)
def test_a_fault_fails_its_scenario(case, fault, scenario, tmp_path):
    run(case, scenario, tmp_path / "correct")
    with pytest.raises(AssertionError, match=r"\d+ missing: \[\(\d+, 'row"):
        run(case, scenario, tmp_path / "broken", **{fault: True})


def test_a_source_that_never_makes_progress_fails(tmp_path):
    with pytest.raises(AssertionError, match="starts from the beginning"):
        run(SpoolCase, "resumes_from_every_position", tmp_path / "broken", ignoresResume=True)


def test_a_promise_cannot_be_left_out(tmp_path):
    class Modest(SpoolCase):
        promises = ("paths",)

    with pytest.raises(AssertionError, match=r"promises = \('bounded', 'paths'\)"):
        run(Modest, "promises_are_the_declared_ones", tmp_path / "modest")


def test_a_class_cannot_replace_the_scenarios_or_excuse_other_values():
    with pytest.raises(TypeError, match="cannot replace"):
        type("Lazy", (SpoolCase,), {"test_conformance": None})
    with pytest.raises(TypeError, match="can list only"):
        type("Picky", (SpoolCase,), {"cannot_store": ("007",)})
