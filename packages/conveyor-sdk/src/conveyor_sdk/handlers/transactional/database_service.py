"""What sinks and transforms with a database have in common."""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Sequence
from functools import cached_property
from typing import Any, Protocol

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.destinations.database_name import DatabaseName
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.definition import Input, input_of, parameters
from conveyor_sdk.handlers.transactional.handler_loop import HandlerLoop, leaving_no_tasks
from conveyor_sdk.wire import info_pb2


class StageName(Protocol):
    """Messages that say for which stage they are."""

    pipeline: str
    stage: str
    incarnation: int


def noted_stage(message: StageName) -> str:
    """Return the name under which a database keeps what it knows of a stage, such as the caller's.

    A pipeline that was deleted and applied again reads its sources anew, so it does not go by what
    the former one of its name has written.
    """
    incarnation = f"@{message.incarnation}" if message.incarnation else ""
    return f"{message.pipeline}{incarnation}/{message.stage}"


class DatabaseService(CalledService):
    """A declared service whose handler uses a database, by one of several parameters."""

    database: Database
    database_name: DatabaseName
    offered: Sequence[str] = ("db",)
    given: Sequence[str] = ()
    """Those of `offered` that the handler has."""

    @cached_property
    def _loop(self) -> HandlerLoop:
        return HandlerLoop()

    @property
    def word(self) -> str:
        """The kind as a word."""
        return super().word.removeprefix("database")

    @property
    def wants_lineage(self) -> bool:
        """By it records are known."""
        return True

    @property
    def on_loop(self) -> bool:
        """Never: transactions block."""
        return False

    def run_in_thread(self, answer: Coroutine[Any, Any, bytes]) -> bytes:
        """See `CalledService`; an async handler has a loop of its own."""
        return self._loop.run(answer) if self.shape.on_loop else super().run_in_thread(answer)

    def asks_for(self) -> Input:
        """Return what the function takes beside that."""
        named = parameters(self)
        self.given = [one for one in self.offered if one in named]
        if not self.given:
            raise self.refused(f"with a database it needs a parameter {' or '.join(self.offered)}")
        return input_of(self, given=self.given)

    def use(self, database: Database) -> None:
        """Take the database.

        Raises:
            DefinitionError: The function is async, and is to run several times at once.
        """
        if self.shape.on_loop and self.limits.concurrency > 1:
            raise self.refused(
                f"an async {self.word} with a database gets one call at a time: leave concurrency"
                " out, and take a batch to wait for many records at once"
            )
        if self.shape.on_loop:
            self.handler = leaving_no_tasks(self.function)
        self.database = database
        self.database_name = DatabaseName(database)

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return what `Describe` says of it."""
        description = await super().describe()
        description.transactional = description.commit_marks = True
        if self.database.prepared_timeout is not None:
            description.prepared_timeout.FromTimedelta(self.database.prepared_timeout)
        return description


def flush_databases(services: Iterable[object]) -> None:
    """Have tables complete when services stop; see `Database.flush`."""
    for database in {one.database for one in services if isinstance(one, DatabaseService)}:
        database.flush()
