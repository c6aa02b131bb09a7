"""`aggregate`, `deduplicate` and `join`: check a declaration, and return its service."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Literal

import pyarrow as pa

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.errors import DefinitionError
from conveyor_sdk.handlers.definition import NAME_PATTERN
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.state.window_kinds import Regular, Session, WindowKind, microseconds
from conveyor_sdk.tables.operators.aggregation import Aggregation, Sessions, Sliding, Tumbling
from conveyor_sdk.tables.operators.deduplication import Deduplication
from conveyor_sdk.tables.operators.interval_join import IntervalJoin
from conveyor_sdk.tables.operators.measures import Measure
from conveyor_sdk.tables.operators.partials import WINDOW_COLUMNS
from conveyor_sdk.tables.operators.service import OperatorTransform

Duration = str | timedelta


def aggregate(
    name: str,
    /,
    *,
    window: WindowKind,
    by: str | Sequence[str] = (),
    time: str | None = None,
    lateness: Duration | None = None,
    close_when_idle: bool = True,
    schema: pa.Schema | None = None,
    database: Database | None = None,
    **measures: Measure,
) -> Transform:
    """Declare a transform that aggregates tables or records by key and event-time window.

    ```python
    per_hour = aggregate(
        "per-hour", window=tumbling("1h"), by="origin", flights=count(), worst=maximum("delay")
    )
    ```

    Each closed window becomes one row, with the columns `by`, `window_start`, `window_end` and the
    measures. A row that arrives after its window has closed becomes a dead letter.

    Args:
        name: The service name that manifests refer to, and the type of the outputs.
        window: The result of `tumbling`, `sliding` or `session`.
        by: The key columns. Null is a key like any other, as in `GROUP BY`.
        time: The column that assigns rows to windows. Defaults to the input's event time.
        lateness: How long a window stays open after the watermark has passed its end.
        close_when_idle: Whether windows also close while the sources are live but silent.
        schema: The schema of the input. If None, that of JSON records is inferred.
        database: Stores the state; see `transform`.
        **measures: The result columns, such as `flights=count()`.

    Raises:
        DefinitionError: An argument is invalid.
    """
    with declaring("aggregate", name):
        keys = _columns("by", by, may_be_empty=True)
        if not isinstance(window, WindowKind):
            raise ValueError(f"window={window!r}: use tumbling(...), sliding(...) or session(...)")
        for column, measure in measures.items():
            if not isinstance(measure, Measure):
                raise ValueError(f'{column}={measure!r}: use a measure, such as total("amount")')
        _columns("the result", [*keys, *WINDOW_COLUMNS, *measures])
        kind: type[Aggregation] = Sessions if isinstance(window, Session) else Tumbling
        if isinstance(window, Regular) and window.every != window.size:
            kind = Sliding
        operator, late = kind(window, keys, measures), _lateness(lateness)
    return OperatorTransform(
        name,
        operator,
        time_column=time,
        lateness=late,
        database=database,
        schema=schema,
        close_when_idle=close_when_idle,
    )


def deduplicate(
    name: str,
    /,
    *,
    by: str | Sequence[str],
    within: Duration,
    time: str | None = None,
    lateness: Duration | None = None,
    schema: pa.Schema | None = None,
    database: Database | None = None,
) -> Transform:
    """Declare a transform that passes the first row of each key, and drops its duplicates.

    ```python
    unique = deduplicate("unique", by="order_id", within="1h")
    ```

    Args:
        name: The service name that manifests refer to.
        by: The key columns. A row with a null in one of them always passes.
        within: A row is a duplicate if a row with its key has passed, and their event times differ
            by at most this much.
        time: The column with the event times. Defaults to the input's event time.
        lateness: A row is late if it is behind the watermark by more than `within` plus this.
        schema: The schema of the input. If None, that of JSON records is inferred.
        database: Stores the state; see `transform`.

    Raises:
        DefinitionError: An argument is invalid.
    """
    with declaring("deduplicate", name):
        operator = Deduplication(_columns("by", by), microseconds(within, may_be_zero=True))
        late = _lateness(lateness)
    return OperatorTransform(
        name, operator, time_column=time, lateness=late, database=database, schema=schema
    )


def join(
    name: str,
    /,
    *,
    left: str,
    right: str,
    on: str | Sequence[str],
    within: Duration | tuple[Duration, Duration],
    how: Literal["inner", "left"] = "inner",
    lateness: Duration | None = None,
    close_when_idle: bool = True,
    right_schema: pa.Schema | None = None,
    database: Database | None = None,
) -> Transform:
    """Declare a transform that joins two inputs by key and event time.

    ```python
    with_weather = join(
        "with-weather", left="flights", right="weather", on="origin", within=("-1h", "0s")
    )
    ```

    A result has the left row's columns and event time, and the right row's columns except `on`. A
    right column whose name is taken gets the suffix `_right`.

    Args:
        name: The service name that manifests refer to, and the type of the outputs.
        left: The type of the left input. A table's type is the name of its source.
        right: The type of the right input.
        on: The key columns, which both sides have. As in SQL, null matches nothing.
        within: The range of the right row's event time relative to the left row's, including both
            ends. A single duration applies in both directions.
        how: With `"left"`, a left row without a match is emitted with nulls when it expires.
        lateness: How far behind the watermark a row may be without being late.
        close_when_idle: Whether rows also expire while the sources are live but silent.
        right_schema: The right input's columns. Without it, unmatched left rows lack these columns
            until the first right row has arrived.
        database: Stores the state; see `transform`.

    Raises:
        DefinitionError: An argument is invalid.
    """
    with declaring("join", name):
        if left == right:
            raise ValueError(f"both sides have the type {left!r}; give each side its own type")
        if how not in ("inner", "left"):
            raise ValueError(f'how={how!r}: use "inner" or "left"')
        keys, reach, late = _columns("on", on), _range(within), _lateness(lateness)
    operator = IntervalJoin(
        (left, right), keys, reach, is_outer=how == "left", right_schema=right_schema
    )
    return OperatorTransform(
        name,
        operator,
        time_column=None,
        lateness=late,
        database=database,
        schema=None,
        close_when_idle=close_when_idle,
    )


@contextmanager
def declaring(function: str, name: str) -> Iterator[None]:
    """Check a service's name, and add it to the errors of the block."""
    if not (isinstance(name, str) and NAME_PATTERN.fullmatch(name)):
        raise DefinitionError(
            f"{function}({name!r}): the name must have up to 63 characters from a-z, 0-9 and -"
        )
    try:
        yield
    except (ValueError, TypeError) as error:
        raise DefinitionError(f"{function}({name!r}): {error}") from None


def _columns(what: str, names: str | Sequence[str], *, may_be_empty: bool = False) -> list[str]:
    found = [names] if isinstance(names, str) else list(names)
    if not (found or may_be_empty) or not all(isinstance(name, str) for name in found):
        raise ValueError(f"{what}={names!r}: name one or more columns")
    for name in found:
        if found.count(name) > 1:
            raise ValueError(f"{what} has the column {name!r} twice; rename or remove one")
    return found


def _lateness(lateness: Duration | None) -> int:
    return 0 if lateness is None else microseconds(lateness, may_be_zero=True)


def _range(within: Duration | tuple[Duration, Duration]) -> tuple[int, int]:
    if isinstance(within, str | timedelta):
        length = microseconds(within, may_be_zero=True)
        return -length, length
    low, high = map(_signed, within)
    # `State.join` reads a positive first value as "before", so it would be ambiguous here.
    if low > min(high, 0):
        raise ValueError(
            f"within={within!r}: the first value must be zero or negative, and not above the "
            'second. For example, ("-1h", "0s") matches right rows from the preceding hour'
        )
    return low, high


def _signed(duration: Duration) -> int:
    if isinstance(duration, timedelta):
        return duration // timedelta(microseconds=1)
    length = microseconds(str(duration).removeprefix("-"), may_be_zero=True)
    return -length if duration.startswith("-") else length
