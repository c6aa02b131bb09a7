"""Plans the table macros `sliding` and `sessions`, which assign rows to windows."""

from __future__ import annotations

from dataclasses import replace

from conveyor_sql.plan import Rowwise, Sessions
from conveyor_sql.planning import clocks, rewrites, syntax
from conveyor_sql.planning.graph import Clock, Graph, Relation
from conveyor_sql.planning.syntax import Ast, Rejection

BOUNDS = ("window_start", "window_end")
_OVERLAP_MAX = 10_000
_SECONDS_MAX = 10_000 * 86_400
_PARAMETERS = {
    "sliding": ("source", "time_column", "size", "step"),
    "sessions": ("source", "time_column", "gap", "session_key"),
}
_EXAMPLES = {"sliding": rewrites.SLIDING, "sessions": rewrites.SESSIONS}


def plan_macro(graph: Graph, call: Ast, source: Relation) -> Relation:
    """Add the node for a call whose first argument is the stream `source`."""
    macro = syntax.function_name(call)
    names, example = _PARAMETERS[macro], _EXAMPLES[macro]
    pairs = zip(names, call["arguments"], strict=False)
    given = {one["name"].lower() or name: one["expression"] for name, one in pairs}
    if len(call["arguments"]) != len(names) or given.keys() != set(names):
        raise Rejection(call, f"{macro} takes the arguments {', '.join(names)}", example)
    _, time, length, last = (given[name] for name in names)
    clock = source.clock(syntax.path(time)[0]) if len(syntax.path(time)) == 1 else None
    if clock is None:
        reason = f"the second argument of {macro} must be the name of the event-time column"
        raise Rejection(time, reason, example)
    for column in BOUNDS:
        if column in source.columns:
            reason = f"{macro} adds the column {column}, which its input already has; rename that"
            raise Rejection(call, reason)
        graph.forbid(source.name, column)
    if macro == "sessions":
        return _sessions(graph, source, clock, microseconds(length, example), last)
    size, step = microseconds(length, example), microseconds(last, example)
    if size > step * _OVERLAP_MAX:
        reason = f"each row would be in over {_OVERLAP_MAX:,} windows; use a longer step"
        raise Rejection(last, reason, example)
    if size < step:
        reason = "the step is longer than the size, so some rows would be in no window; swap them"
        raise Rejection(last, reason, example)
    return _sliding(graph, source, clock, size, step)


def microseconds(length: Ast, example: str = "") -> int:
    """Return the length of a literal interval, or raise `Rejection`."""
    months, days, seconds = clocks.interval(length) or (0, 0, 0)
    if months or not 0 < days * 86_400 + seconds <= _SECONDS_MAX:
        reason = "expected a positive literal interval, in days or shorter units, up to 10,000 days"
        raise Rejection(length, reason, example)
    return days * 86_400_000_000 + round(seconds * 1e6)


def sliding_call(source: str, column: str, size: int, step: int) -> str:
    """Return a call of `sliding` for a FROM clause."""
    lengths = f"INTERVAL '{size} microseconds', INTERVAL '{step} microseconds'"
    return f"sliding({syntax.quote(source)}, {syntax.quote(column)}, {lengths})"


def _sliding(graph: Graph, source: Relation, clock: Clock, size: int, step: int) -> Relation:
    def follows(column: str) -> tuple[Clock, ...]:
        if column not in BOUNDS:
            return (other,) if (other := source.clock(column)) else ()
        # The earliest window of a row decides whether it is late.
        offset = step + size * BOUNDS.index(column)
        first = f"conveyor_time(t, conveyor_floor(epoch_us(t) - {size}, {step}) + {offset})"
        time = replace(clock.time, value=first, bound=first)
        return (replace(clock, time=time, width=step / 1e6),)

    sql = f"FROM {sliding_call(source.name, clock.time.column, size, step)}"
    node = Rowwise(name=graph.name("sliding"), inputs=(source.name,), sql=sql)
    return graph.add(node, (*source.columns, *BOUNDS), follows)


def _sessions(graph: Graph, source: Relation, clock: Clock, gap: int, key: Ast) -> Relation:
    def follows(column: str) -> tuple[Clock, ...]:
        if column in BOUNDS:
            return (replace(clock, width=gap / 1e6),)
        return (clock,) if column == clock.time.column else ()

    for part in syntax.expressions(key):
        if part["class"] in ("WINDOW", "STAR", "COLLATE"):
            reason = "the key of a session cannot use OVER, * or COLLATE"
            raise Rejection(part, reason, rewrites.SESSIONS)
    parts = syntax.arguments(key) if syntax.function_name(key) == "row" else [key]
    keys = [syntax.aliased(part, f"$key{place}") for place, part in enumerate(parts)]
    time = syntax.column(clock.time.column)
    items = ('epoch_us(t) AS "$first"', 'epoch_us(t) AS "$last"', "*")
    select = syntax.select(
        [*keys, *(syntax.expression(item, t=time) for item in items)],
        syntax.table(source.name),
        syntax.expression("t IS NOT NULL", t=time),
    )
    node = Sessions(
        name=graph.name("sessions"),
        time=graph.use(clock),
        gap=gap,
        sql=syntax.render(select),
        keys=tuple(one["alias"] for one in keys),
    )
    return graph.add(node, (*source.columns, *BOUNDS), follows)
