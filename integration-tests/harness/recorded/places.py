"""Connector stages that run without a cluster, and the recordings of what they have stored.

A release runs a scenario halfway. Its directory is saved while the stages are still open, as a
crash would leave it, together with dumps of its databases. A test continues from that recording.
"""

from __future__ import annotations

import base64
import itertools
import json
import lzma
import os
import re
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

from conveyor_connectors import Connector
from conveyor_connectors.testing import Sidecar, running_stage
from conveyor_sdk import Record
from harness.recorded import databases
from harness.recorded.databases import Database

Servers = Callable[[str], Any]
"""Returns a shared server by the name of its pytest fixture."""
SUFFIX = ".json.xz"
RECORDED_TERMS_MAX = 10_000


class Place:
    """The directory, the databases and the stages of one scenario.

    Attributes:
        facts: What the release has observed, such as positions and outputs, as JSON values.
    """

    def __init__(self, directory: Path, server: Servers, resources: ExitStack) -> None:
        self.directory, self.server, self.resources = directory, server, resources
        self.facts: dict[str, Any] = {}
        self._databases: dict[str, Database] = {}
        self._servers = resources.enter_context(ExitStack())  # Closed after the stages.
        self.sidecar = resources.enter_context(Sidecar(directory, timeout=120))

    def start(
        self, connector: str | type[Connector], config: Mapping[str, Any], name: str = "stage"
    ) -> running_stage.RunningStage:
        """Start a stage of a connector such as `files.source`."""
        if isinstance(connector, str):
            connector = entry_points(group="conveyor.connectors")[connector].load()
        return self.sidecar.start(connector, config, name=name)

    def origin(self, stage: running_stage.RunningStage, config: Mapping[str, Any]) -> str:
        """Return a source's origin, without the names that differ between runs.

        The routers apply a stored position only while the origin stays the same.
        """
        origin = stage.description.origin.replace(str(self.directory), "DIRECTORY")
        address = config.get("url", "").rpartition("//")[2].rpartition("@")[2]
        for name, value in (("ADDRESS", address), ("TOPIC", config.get("topic"))):
            origin = origin.replace(value, name) if value else origin
        return origin

    def use(self, resource: Any) -> Any:
        """Enter a context that has to outlive the stages."""
        return self._servers.enter_context(resource)

    def database(self, kind: str) -> Database:
        """Return the scenario's database of a kind, with any recorded content."""
        if kind not in self._databases:
            if kind == "postgres":
                made = self.use(databases.on_postgresql(self.server("postgresql")))
            elif kind == "mysql":
                made = self.use(databases.on_mysql(self.server("mysql")))
            else:
                made = databases.in_file(kind, self.directory)
            if statements := self.facts.get("dumps", {}).get(kind):
                made.sql(*statements)
            self._databases[kind] = made
        return self._databases[kind]

    def keep_state_in_postgresql(self) -> None:
        """Give the stages a PostgreSQL URL as their `CONVEYOR_STATE`."""
        self.sidecar.state = self.database("postgres").config["url"]

    def save(self, file: Path) -> None:
        """Save the facts, the databases and the files, whose times Git would not keep."""
        self.facts["dumps"] = {kind: one.dump() for kind, one in self._databases.items()}
        files = {
            str(path.relative_to(self.directory)): (
                path.stat().st_mtime_ns,
                None if path.is_dir() else base64.b64encode(path.read_bytes()).decode(),
            )
            for path in sorted(self.directory.rglob("*"))
            if not path.name.endswith("-shm")
        }
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(lzma.compress(json.dumps({"facts": self.facts, "files": files}).encode()))


@contextmanager
def recorded(directory: Path, name: str, server: Servers) -> Iterator[Place]:
    """Yield an empty place, and save it afterwards."""
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as resources:
        yield (place := Place(Path(temporary), server, resources))
        place.save(directory / f"{name}{SUFFIX}")


@contextmanager
def reopened(file: Path, directory: Path, server: Servers) -> Iterator[Place]:
    """Yield a copy of a saved place."""
    # Each process counts terms from 1, and stored state rejects a term below the recorded one.
    running_stage._terms = itertools.count(max(next(running_stage._terms), RECORDED_TERMS_MAX))
    saved = json.loads(lzma.decompress(file.read_bytes()))
    for name, (modified_ns, content) in saved["files"].items():
        path = directory / name
        if content is None:
            path.mkdir()
        else:
            path.write_bytes(base64.b64decode(content))
        os.utime(path, ns=(modified_ns, modified_ns))
    with ExitStack() as resources:
        place = Place(directory, server, resources)
        place.facts = saved["facts"]
        yield place


def as_text(positions: Mapping[str, bytes]) -> str:
    """Return the position of a source with one partition as a string, byte for byte."""
    (position,) = positions.values()
    return position.decode("latin-1")


def as_positions(text: str) -> dict[str, bytes]:
    """Reverse `as_text`."""
    return {"0": text.encode("latin-1")}


def translated(text: str, old: Sequence[str], new: Sequence[str]) -> str:
    """Replace the IDs that the recording's server chose with those that today's server chose."""
    replacements = dict(zip(old, new, strict=True))
    pattern = "|".join(map(re.escape, sorted(old, key=len, reverse=True)))
    return re.sub(pattern, lambda found: replacements[found[0]], text) if old else text


def as_fact(record: Any) -> dict[str, Any]:
    """Return an emitted record as JSON values."""
    headers = dict(sorted(record.headers.items()))
    return {"value": record.payload.decode(), "key": record.key.decode(), "headers": headers}


def as_record(fact: Mapping[str, Any], headers: Mapping[str, str] | None = None) -> Record[bytes]:
    """Reverse `as_fact`, and replace some headers."""
    merged = {**fact["headers"], **(headers or {})}
    return Record(fact["value"].encode(), key=fact["key"], headers=merged)
