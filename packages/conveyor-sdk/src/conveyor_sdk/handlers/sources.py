"""The `@source` decorator and the service that it declares."""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from typing import Any, overload

from conveyor_sdk.context import Context
from conveyor_sdk.errors import DefinitionError, SdkError
from conveyor_sdk.handlers.definition import Options, Service, Shape, parameters
from conveyor_sdk.handlers.push_source import PushSource
from conveyor_sdk.positions.position import OpaquePositions, Positions, StableOffsets
from conveyor_sdk.wire import info_pb2

PARTITIONS_MAX = 10_000
PARTITION_CHARS_MAX = 63
ORIGIN_CHARS_MAX = 256
ONE_PARTITION = "0"
"""The partition name of a source that declares no partitions."""

Partitions = Iterable[str] | Callable[[], Iterable[str] | Awaitable[Iterable[str]]] | None
Ended = Callable[..., Any]


class Source(Service):
    """A source service, as returned by `@source`."""

    kind = info_pb2.KIND_SOURCE
    tick_us = 0
    """The interval of a `clock`, which a test runs in virtual time. 0 for other sources."""

    def __init__(
        self,
        function: Callable[..., Any],
        options: Options,
        *,
        partitions: Partitions,
        bounded: bool,
        stable_offsets: bool,
        key: str | None = None,
        event_time: str | None = None,
        origin: str = "",
        acknowledge_early: bool = False,
    ) -> None:
        super().__init__(function, options)
        if self.shape is not Shape.ASYNC_GENERATOR:
            raise self.refused(
                f"is {self.shape.value}, but a source must be an async generator; use async def "
                "with `yield value, position`"
            )
        asked = self._checked_parameters(has_partitions=partitions is not None)
        for option, column in (("key", key), ("event_time", event_time)):
            if column is not None and not isinstance(column, str):
                raise self.refused(f"{option}={column!r}: expected the name of one column")
        if not isinstance(origin, str) or len(origin) > ORIGIN_CHARS_MAX:
            raise self.refused(f"origin= must be a string of at most {ORIGIN_CHARS_MAX} characters")
        if acknowledge_early and stable_offsets:
            raise self.refused(
                "has acknowledge_early and stable_offsets, but a replay could not repeat records "
                "that were discarded before their position was committed; remove one of them"
            )
        self.origin = origin
        self.acknowledge_early = acknowledge_early
        self.key = key or ""
        self.event_time = event_time or ""
        self.asked = asked
        self.partitions = partitions if callable(partitions) else self._checked(partitions)
        if self.partitions == []:
            raise self.refused(
                "has no partitions; pass at least one name, or a function that lists the "
                "partitions if they appear later"
            )
        self.bounded = bounded
        self.stable_offsets = stable_offsets
        self.offsets_have_gaps = bool(getattr(partitions, "offsets_have_gaps", False))
        """Whether gaps between offsets are normal, as in Kafka. The function that lists the
        partitions declares this. In other sources, a gap at the resume offset may indicate a lost
        record.
        """
        self.positions: Positions = StableOffsets() if stable_offsets else OpaquePositions()
        self.on_ended: Ended | None = None

    def ended(self, function: Ended) -> Ended:
        """Register a callback that runs when the source's position is committed.

        Use it to acknowledge messages to an external queue. The callback takes `(position)` or
        `(partition, position)`, and optionally `ctx`, which is that of the generators. Every record
        up to that position has been acknowledged. With stable offsets, the position is the next
        offset to read. It may take `config` if the source does.

        It is also called when a partition is opened, with the position committed so far. It must
        therefore accept a position that it has seen before, or that another process has yielded.
        Never acknowledge up to `resume`, which can be ahead of the committed position.
        """
        asked = list(inspect.signature(function).parameters)
        if self.config_parameter(function):
            if set(asked[asked.index("config") :]) - {"config", "ctx"}:
                raise self.refused("the ended callback must take config after the position")
            asked.remove("config")
        if len(asked) - (asked[-1:] == ["ctx"]) not in (1, 2) or "ctx" in asked[:-1]:
            raise self.refused(
                "the ended callback must take (position) or (partition, position), and "
                "optionally ctx as its last parameter"
            )
        self.on_ended = function
        return function

    async def partition_names(self) -> list[str]:
        """Return the current partitions, which may be none.

        Raises:
            SdkError: The `partitions` function returned invalid names.
        """
        if not callable(self.partitions):
            return list(self.partitions)
        names = self.partitions()
        if inspect.isawaitable(names):
            names = await names
        try:
            return self._checked(names)
        except DefinitionError as error:
            raise SdkError(str(error)) from error

    def open(
        self, partition: str, resume: object, context: Context
    ) -> AsyncGenerator[object, None]:
        """Create a new generator for a partition."""
        given = {"partition": partition, "resume": resume, "ctx": context}
        given |= self.config_argument(context.config)
        generator: AsyncGenerator[object, None] = self.function(
            **{name: given[name] for name in self.asked}
        )
        return generator

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        description.partitions.extend(await self.partition_names())
        description.no_partitions = not description.partitions
        description.stable_offsets = self.stable_offsets
        description.bounded = self.bounded
        description.origin = self.origin
        description.hears_early = self.acknowledge_early
        return description

    def _checked_parameters(self, *, has_partitions: bool) -> set[str]:
        asked = set(parameters(self))
        if strangers := asked - {"resume", "partition", "ctx", "config"}:
            raise self.refused(
                f"takes {', '.join(sorted(strangers))}, but a source can only take resume, "
                "partition, ctx and config"
            )
        if "resume" not in asked:
            raise self.refused(
                "does not take resume, so it would repeat every record after a restart; add a "
                "resume parameter"
            )
        if has_partitions and "partition" not in asked:
            raise self.refused(
                "has partitions but does not take partition, so every partition would read the "
                "same records; add a partition parameter"
            )
        return asked

    def _checked(self, names: Iterable[str] | None) -> list[str]:
        if names is None:
            return [ONE_PARTITION]
        if isinstance(names, str):
            raise self.refused(f"partitions={names!r}: expected a list of names")
        listed = list(names)
        if len(listed) > PARTITIONS_MAX:
            raise self.refused(f"has {len(listed)} partitions; the maximum is {PARTITIONS_MAX}")
        for name in listed:
            if not isinstance(name, str) or not 0 < len(name) <= PARTITION_CHARS_MAX:
                raise self.refused(
                    f"partition {name!r}: a name must be a string of 1 to {PARTITION_CHARS_MAX} "
                    "characters"
                )
        if len(set(listed)) != len(listed):
            raise self.refused("lists a partition twice")
        return listed


class SourceDecorator:
    """The type of the `@source` decorator, which also provides `@source.push`."""

    @overload
    def __call__(self, function: Callable[..., Any], /) -> Source: ...
    @overload
    def __call__(
        self,
        /,
        *,
        name: str | None = None,
        version: str = "",
        labels: Mapping[str, str] | None = None,
        partitions: Partitions = None,
        bounded: bool = False,
        stable_offsets: bool = False,
        key: str | None = None,
        event_time: str | None = None,
        origin: str = "",
        acknowledge_early: bool = False,
    ) -> Callable[[Callable[..., Any]], Source]: ...
    def __call__(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        version: str = "",
        labels: Mapping[str, str] | None = None,
        partitions: Partitions = None,
        bounded: bool = False,
        stable_offsets: bool = False,
        key: str | None = None,
        event_time: str | None = None,
        origin: str = "",
        acknowledge_early: bool = False,
    ) -> Source | Callable[[Callable[..., Any]], Source]:
        """Declare a source, which reads records from an external system.

        ```python
        @source(bounded=True, stable_offsets=True)
        async def numbers(resume: int | None):
            for offset in range(resume or 0, 100):
                yield {"n": offset}, offset
        ```

        The handler is an async generator that yields `(value, position)` pairs. It must take
        `resume`, which is None on the first run, and may take `partition` and `ctx`. A position is
        committed automatically when its record and all earlier ones are acknowledged;
        `Source.ended` registers a callback for that. Like a transform, a source may take `config`.

        With `stable_offsets`, the value may be a table: a `pyarrow.Table` or `RecordBatch`, or a
        Polars or pandas `DataFrame`. Its position is the offset of its first row, which the others
        follow consecutively, or an integer array with one offset per row. A replay must yield the
        same rows at the same offsets, but may divide them into other tables. A source may also
        yield single records, provided that a replay yields the same offsets as single records. The
        rows' type is the source's name, unless you yield `Record(table, type=...)`.

        A source may also yield `Advance(position)` to move its position without a record,
        `Backlog(records)` to report its lag, and `Unreadable(data, reason), position` to
        dead-letter input that it cannot parse.

        One generator runs per partition. Backpressure keeps it at most one batch ahead of the
        sidecar's credit. It is closed, and its `finally` blocks run, when the partition is
        reassigned or the process stops.

        Args:
            function: The handler, when the decorator is used without parentheses.
            name: The service name that manifests refer to. Defaults to the function's name with `_`
                replaced by `-`.
            version: The version that stages select. Defaults to `CONVEYOR_SERVICE_VERSION`.
            labels: Labels for matching and display.
            partitions: The partition names, or a plain or async function that lists them. If None,
                the source has one partition.
            bounded: If True, a partition is finished when its generator returns. Otherwise the
                generator is restarted a second later.
            stable_offsets: If True, a position is the record's own offset: an integer that
                increases within the partition and identifies the same record on every replay.
                `resume` is then the first offset to read, and a record that is read twice can be
                deduplicated. If False, `resume` is the last committed position, and reading
                continues after it.
            key: The column of a table, or the field of a single record, that holds the key.
            event_time: The column or field that holds the event time: a timestamp with a time zone,
                a date, or an ISO 8601 string with an offset.
            origin: Identifies the input, such as a topic or a table. If it changes, the stage waits
                for `conveyor seek` instead of applying the stored positions to other input.
            acknowledge_early: If True, `Source.ended` is called as soon as records are
                acknowledged, before their position is committed. Use it for a queue that redelivers
                unacknowledged messages, and never for a source that needs `resume`.

        Raises:
            DefinitionError: The function cannot be used as a source.
        """
        options = Options(name, version, labels or {})

        def declare(handler: Callable[..., Any]) -> Source:
            return Source(
                handler,
                options,
                partitions=partitions,
                bounded=bounded,
                stable_offsets=stable_offsets,
                key=key,
                event_time=event_time,
                origin=origin,
                acknowledge_early=acknowledge_early,
            )

        return declare if function is None else declare(function)

    @overload
    def push(self, function: Callable[..., Any], /) -> PushSource: ...
    @overload
    def push(self, /, *, name: str | None = None) -> Callable[[Callable[..., Any]], PushSource]: ...
    def push(
        self, function: Callable[..., Any] | None = None, /, *, name: str | None = None
    ) -> PushSource | Callable[[Callable[..., Any]], PushSource]:
        """Declare a push source, which emits records as they arrive instead of being read.

        ```python
        @source.push
        async def orders(ctx):
            async for order in incoming_orders():
                await ctx.emit(order)
        ```

        The handler is an async function that runs for the lifetime of the process. `ctx.emit` works
        like `PushClient.push`.

        Args:
            function: The handler, when the decorator is used without parentheses.
            name: The service name that manifests refer to. Defaults to the function's name with `_`
                replaced by `-`.

        Raises:
            DefinitionError: The function cannot be used as a push source.
        """

        def declare(handler: Callable[..., Any]) -> PushSource:
            return PushSource(handler, Options(name))

        return declare if function is None else declare(function)


source = SourceDecorator()
