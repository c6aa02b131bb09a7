"""Fixtures that run the `files` source without a server."""

import asyncio
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass, field, replace

import pytest

from conveyor_connectors.files.source import FilesSource
from conveyor_sdk import Busy, Context
from conveyor_sdk.source_events import Backlog, WatermarkLimit


@dataclass
class Loaded:
    rows: list = field(default_factory=list)
    offsets: list = field(default_factory=list)
    bad: list = field(default_factory=list)
    tables: list = field(default_factory=list)
    backlogs: list = field(default_factory=list)
    limits: list = field(default_factory=list)
    busy: str = ""

    @property
    def resume(self):
        return max([*self.offsets, *(one.offset for one in self.bad)]) + 1

    def column(self, name):
        return [row[name] for row in self.rows]

    def add(self, item):
        if isinstance(item, Backlog):
            self.backlogs.append(item.records)
            return
        if isinstance(item, WatermarkLimit):
            self.limits.append(item)
            return
        table, offsets = item
        self.tables.append(table)
        self.rows += table.to_pylist()
        self.offsets += offsets.values.tolist()
        self.bad += offsets.bad_rows


@pytest.fixture
def inbox(tmp_path):
    (tmp_path / "inbox").mkdir()
    return tmp_path / "inbox"


@pytest.fixture
def load(stage, inbox):
    """Start the source and read it. `each` sees the result after each item, and can end it."""

    async def run(resume, each, ctx, config, result):
        async with AsyncExitStack() as resources:
            model = FilesSource.model_validate({"path": str(inbox), **config})
            source = model.build(replace(stage, resources=resources))
            async with asyncio.timeout(60), aclosing(source.open("0", resume, ctx)) as items:
                async for item in items:
                    result.add(item)
                    if each and each(result):
                        return

    def load(resume=None, *, each=None, fails=False, term=1, seeks=0, **config):
        result, ctx = Loaded(), Context("test", "stage", 1, {}, "sidecar", term, seeks=seeks)
        try:
            asyncio.run(run(resume, each, ctx, config, result))
        except Busy as busy:
            if not fails:
                raise
            result.busy = busy.reason
        assert bool(result.busy) == fails
        return result

    return load
