"""When reference tables are read, and what a refresh may change."""

import itertools
import threading
from contextlib import closing

import pyarrow as pa
import pytest

from conveyor_sdk import Busy
from conveyor_sdk.errors import DefinitionError
from conveyor_sdk.tables import Reference, sql
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sql import references
from conveyor_sql.sandbox import Sandbox

QUERY = "SELECT rate FROM rates"


@pytest.fixture(autouse=True)
def _reads_finish_in_time(monkeypatch):
    monkeypatch.setattr(references, "WAIT_S", 600)


@pytest.fixture(scope="module")
def sandbox():
    with closing(Sandbox()) as opened:
        yield opened


class Rates:
    """A table whose reads give the listed results in turn."""

    def __init__(self, sandbox, *results, refresh="1m"):
        self.sandbox, self.results, self.now = sandbox, list(results), 0
        self.may_finish = threading.Event()
        self.may_finish.set()
        tables = {"rates": Reference(self.read, refresh)}
        self.references = references.References(tables, QUERY, lambda: self.now)

    def read(self):
        self.may_finish.wait()
        if isinstance(result := self.results.pop(0), Exception):
            raise result
        return pa.table(result if isinstance(result, dict) else {"rate": result})

    def at(self, seconds):
        self.now = seconds
        self.references.update(self.sandbox)
        return self.sandbox.run(QUERY)["rate"].to_pylist()


def test_the_first_batch_after_the_interval_sees_a_new_copy(sandbox, caplog):
    rates = Rates(sandbox, {"rate": [1], "unused": [0]}, [2], [])
    assert [rates.at(now) for now in (0, 59, 60, 119, 9999)] == [[1], [1], [2], [2], []]
    assert "loaded 0 rows" in caplog.text


def test_records_wait_for_the_first_copy(sandbox):
    rates = Rates(sandbox, OSError("down"), [1], [2], refresh=None)
    with pytest.raises(Busy, match="reference table rates: OSError: down"):
        rates.at(0)
    assert [rates.at(1), rates.at(9999)] == [[1], [1]]


@pytest.mark.parametrize("failure", [Busy("down"), {"renamed": [5]}, {}])
def test_a_failed_refresh_keeps_the_copy_and_warns(sandbox, caplog, failure):
    rates = Rates(sandbox, [1], failure, [2])
    assert [rates.at(now) for now in (0, 60, 61, 90)] == [[1], [1], [1], [2]]
    assert caplog.text.count("uses the copy from 60s ago") == 1


def test_a_refresh_that_hangs_does_not_stop_the_stage(sandbox, caplog, monkeypatch):
    rates = Rates(sandbox, [1], [2])
    rates.at(0)
    monkeypatch.setattr(references, "WAIT_S", 0)
    rates.may_finish.clear()
    others = set(threading.enumerate())
    assert [rates.at(60), rates.at(120)] == [[1], [1]]
    assert "still being read" in caplog.text
    [read] = [one for one in set(threading.enumerate()) - others if "reference" in one.name]
    rates.may_finish.set()
    read.join()
    assert rates.at(121) == [2]


@pytest.mark.parametrize("seed", range(2))
def test_each_row_is_joined_with_one_version_despite_crashes(seed):
    sizes = itertools.cycle([3, 1, 2])

    def read():
        size = next(sizes)
        return pa.table({"size": [size] * size, "place": range(size)})

    stage = sql("joined", "FROM input, parts", tables={"parts": Reference(read, "1ms")})
    source = source_of([{"id": n} for n in range(12)])
    run = run_pipeline(source, stage, crashes=0.4, seed=seed, batch=3)
    for number in range(12):
        found = sorted((row["size"], row["place"]) for row in run.written if row["id"] == number)
        assert found == [(found[0][0], place) for place in range(found[0][0])]


@pytest.mark.parametrize("library", ["pandas", "polars"])
def test_a_frame_is_a_table(library):
    shops = pytest.importorskip(library).DataFrame({"shop": ["a"], "city": ["Oslo"]})
    stage = sql("cities", "SELECT city FROM input JOIN shops USING (shop)", tables={"shops": shops})
    assert run_pipeline(source_of([{"shop": "a"}]), stage).written == [{"city": "Oslo"}]


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"tables": {"shops": "shops.csv"}}, "must be an Arrow table"),
        ({"tables": {"Input": list}}, "is taken"),
        ({"tables": {"shops": Reference(list, "soon")}}, "soon"),
        ({"time_zone": "Mars/Base"}, "unknown time zone"),
        ({"max_memory": "1GB"}, "number of bytes"),
    ],
)
def test_a_wrong_argument_is_rejected_at_the_declaration(arguments, reason):
    with pytest.raises(DefinitionError, match=rf"sql\('stage'\): .*{reason}"):
        sql("stage", "FROM input", **arguments)
