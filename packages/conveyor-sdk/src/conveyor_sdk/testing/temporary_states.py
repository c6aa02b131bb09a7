"""Isolates tests from the real state of transforms that name no database."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from conveyor_sdk.destinations.sqlite.database import SqliteDatabase
from conveyor_sdk.handlers.transactional.database_transforms import DatabaseTransform


@contextmanager
def temporary_states(services: Iterable[object]) -> Iterator[None]:
    """Give such transforms an empty, temporary state for the duration of the block."""
    with ExitStack() as afterwards:
        for one in services:
            if isinstance(one, DatabaseTransform) and not one.names_database:
                folder = Path(afterwards.enter_context(TemporaryDirectory()))
                database = SqliteDatabase(folder / "state.sqlite")
                afterwards.callback(database.close)
                afterwards.callback(one.abandon)
                afterwards.callback(one.use, one.database)
                one.use(database)
        yield
