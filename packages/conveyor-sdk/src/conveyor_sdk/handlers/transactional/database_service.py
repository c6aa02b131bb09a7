"""The base class of transactional sinks and transforms."""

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
    """A message that identifies a stage."""

    pipeline: str
    stage: str
    incarnation: int


def noted_stage(message: StageName) -> str:
    """Return the name under which a database stores a stage's data.

    The name includes the incarnation. A pipeline that was deleted and applied again rereads its
    sources, so it must not see the deduplication records of its predecessor.
    """
    incarnation = f"@{message.incarnation}" if message.incarnation else ""
    return f"{message.pipeline}{incarnation}/{message.stage}"


class DatabaseService(CalledService):
    """A service whose handler runs in a database transaction."""

    database: Database
    database_name: DatabaseName
    offered: Sequence[str] = ("db",)
    given: Sequence[str] = ()
    """The parameters from `offered` that the handler has."""

    @cached_property
    def _loop(self) -> HandlerLoop:
        return HandlerLoop()

    @property
    def word(self) -> str:
        """The decorator's name, such as `sink`, for use in messages."""
        return super().word.removeprefix("database")

    @property
    def wants_lineage(self) -> bool:
        """Always True, because deduplication needs record IDs."""
        return True

    @property
    def on_loop(self) -> bool:
        """Always False, because transactions block."""
        return False

    def run_in_thread(self, answer: Coroutine[Any, Any, bytes]) -> bytes:
        """Run a call in the calling thread. An async handler gets its own event loop."""
        return self._loop.run(answer) if self.shape.on_loop else super().run_in_thread(answer)

    def asks_for(self) -> Input:
        """Inspect the handler's signature, which must include one of the `offered` parameters."""
        named = parameters(self)
        self.given = [one for one in self.offered if one in named]
        if not self.given:
            raise self.refused(
                "with a database or destination, the handler needs a parameter "
                f"{' or '.join(self.offered)}"
            )
        return input_of(self, given=self.given)

    def use(self, database: Database) -> None:
        """Attach the database.

        Raises:
            DefinitionError: The handler is async and `concurrency` is above 1.
        """
        if self.shape.on_loop and self.limits.concurrency > 1:
            raise self.refused(
                f"an async {self.word} with a database handles one call at a time; remove "
                "concurrency, and take a batch to await many records at once"
            )
        if self.shape.on_loop:
            self.handler = leaving_no_tasks(self.function)
        self.database = database
        self.database_name = DatabaseName(database)

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        description.transactional = description.commit_marks = True
        if self.database.prepared_timeout is not None:
            description.prepared_timeout.FromTimedelta(self.database.prepared_timeout)
        return description


def flush_databases(services: Iterable[object]) -> None:
    """Flush the services' databases at shutdown; see `Database.flush`."""
    for database in {one.database for one in services if isinstance(one, DatabaseService)}:
        database.flush()
