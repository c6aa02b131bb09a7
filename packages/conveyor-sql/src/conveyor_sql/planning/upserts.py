"""Plans what may follow a running aggregate, whose rows replace earlier rows with the same key."""

from __future__ import annotations

from conveyor_sql.planning import functions, rewrites, scopes, syntax, windows
from conveyor_sql.planning.graph import Relation
from conveyor_sql.planning.scopes import Block
from conveyor_sql.planning.syntax import Ast, Rejection, fold


def _retraction(at: Ast) -> Rejection:
    return Rejection(
        at,
        "this reads an aggregate without a window, whose rows keep changing, so it would have to "
        "retract results; add a bucket of event time to that aggregate's GROUP BY",
        rewrites.GROUPED,
    )


def require_final(relation: Relation, at: Ast) -> None:
    """Reject the part `at` if the relation that it reads consists of upserts."""
    if relation.upsert_key is not None:
        raise _retraction(at)


def plan_over_upserts(block: Block) -> Relation:
    """Add the node for a SELECT that keeps the key and filters by nothing else."""
    select, source = block.select, block.streams[0]
    multiplies = any(map(functions.is_unnest, syntax.expressions(select)))
    if len(block.sources) > len(block.streams):
        raise Rejection(
            select["from_table"],
            "a join after an aggregate without a window could have to retract results; join first",
            "SELECT shop, region, count(*) FROM input JOIN shops USING (shop) GROUP BY ALL",
        )
    if len(block.sources) > 1 or multiplies or windows.combines_rows(select):
        raise _retraction(select["from_table"])
    assert source.relation is not None
    key = [fold(name) for name in source.relation.upsert_key or ()]

    def column(part: Ast) -> str:
        return ".".join(syntax.path(part)[1 if block.qualifier(part) else 0 :])

    for part in syntax.expressions(select["where_clause"]):
        if part["class"] in ("STAR", "SUBQUERY") or column(part) not in ("", *key):
            raise _retraction(part)
    kept = {
        column(output.item): output.name
        for output in block.outputs
        if block.columns.count(output.name) == 1
    }
    for name in key:
        if name not in kept:
            reason = f"the results are upserts by {name}; add that column to the select list"
            raise Rejection(select, reason, rewrites.TOTALS)
    result = scopes.rowwise(block.graph, select)
    result.upsert_key = tuple(kept[name] for name in key)
    return result
