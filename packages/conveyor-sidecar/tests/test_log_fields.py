"""Each log field has one meaning, which the README documents."""

import ast
import io
import json
import logging
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

import conveyor_sidecar.core
from conveyor_grpc.process import configure_logging
from conveyor_sidecar.core.effects import Note
from conveyor_sidecar.pump import LOG_NAMES, Pump

CORE = Path(conveyor_sidecar.core.__file__).parent
README = Path(__file__).parent.parent / "README.md"
PROCESS = {"service": "conveyor-sidecar", "sidecar": "sidecar-1"}


@pytest.fixture
def log() -> Iterator[io.StringIO]:
    root = logging.getLogger()
    before = (root.handlers[:], root.level)
    stream = io.StringIO()
    configure_logging(fields=PROCESS, stream=stream)
    yield stream
    root.handlers[:], root.level = before[0], before[1]
    structlog.reset_defaults()


def noted() -> set[str]:
    """Return the names of all fields that the engine logs."""
    calls = [
        node
        for path in CORE.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr == "note"
    ]
    return {word.arg for call in calls for word in call.keywords if word.arg} - {"problem"}


def documented() -> set[str]:
    section = README.read_text().partition("\n## Logs\n")[2].partition("\n## ")[0]
    rows = [line.split("|")[1] for line in section.splitlines() if line.startswith("| `")]
    return {name for row in rows for name in re.findall(r"`(\w+)`", row)}


@pytest.mark.long
def test_every_field_is_documented_and_none_is_the_process() -> None:
    """Every field is documented, and none collides with those that identify the process."""
    written = {LOG_NAMES.get(name, name) for name in noted()}
    assert len(written) > 10
    assert written <= documented()
    assert not written & set(PROCESS)


class Noting:
    """An engine that only logs."""

    next_deadline = None

    def handle(self, event: object, now_ms: int) -> list[Note]:
        return [
            Note(True, "a service violated the contract", {"service": "6001/read", "stage": "in"})
        ]


@pytest.mark.asyncio
async def test_a_line_names_the_process_and_the_service(log: io.StringIO) -> None:
    """A log line has separate fields for the process and for the service that it concerns."""
    Pump(Noting(), links=(), perform={}, on_fatal=print).post(object())  # type: ignore[arg-type]
    line = json.loads(log.getvalue())
    assert {name: line[name] for name in PROCESS} == PROCESS
    assert (line["service_id"], line["stage"]) == ("6001/read", "in")
