"""Loads the slowest libraries in a worker that is still waiting for its pipeline."""

from __future__ import annotations

import gc
import select
from collections.abc import Collection, Iterator
from contextlib import suppress
from importlib import import_module


def preload(connectors: Collection[str], descriptor: int) -> None:
    """Load what the named connectors need, until `descriptor` is readable."""
    readable = select.poll()  # `select.select` rejects descriptors above 1023.
    readable.register(descriptor, select.POLLIN)
    gc.disable()  # Imports create many objects and little garbage.
    with suppress(Exception):  # A stage that needs the library reports the error.
        for _ in _steps(connectors):
            if readable.poll(0):
                break
    gc.freeze()
    gc.enable()


def _steps(connectors: Collection[str]) -> Iterator[object]:
    """Yield wherever preloading may stop."""
    yield None
    if "files" in connectors:
        yield import_module("pyarrow")
        yield import_module("conveyor_connectors.files.reading")
        yield import_module("conveyor_connectors.files.partitions")
        yield import_module("pyarrow").array([0])  # Imports pandas, if that is installed.
    if "sql" in connectors:
        yield import_module("duckdb")
        declaration = import_module("conveyor_sql.declaration")
        yield declaration.sql("preload", "SELECT abs(n) FROM input")  # Reads DuckDB's catalog.
