"""Plans UNION ALL of streams. The other set operations would need every row ever seen."""

from __future__ import annotations

from conveyor_sql.plan import Rowwise
from conveyor_sql.planning import admission, rewrites, syntax
from conveyor_sql.planning.graph import UNKNOWN, Clock, Graph, Relation
from conveyor_sql.planning.syntax import Ast, Rejection
from conveyor_sql.planning.upserts import require_final
from conveyor_sql.planning.usage import Usage


def plan_union(graph: Graph, usage: Usage, query: Ast, planned: list[Relation | None]) -> Relation:
    """Add the node for a set operation, given the stream of each branch that has one."""
    branches = _admit(query, planned)
    by_name = query["setop_type"] == "UNION_BY_NAME"
    columns = branches[0].columns
    if by_name:
        columns = tuple(dict.fromkeys(name for branch in branches for name in branch.columns))

    def follows(column: str) -> tuple[Clock, ...]:
        names = [column] * len(branches)
        if not by_name:
            end = columns.index(column) + 1 if column in columns else 0
            if not end or any(UNKNOWN in (*each.columns, UNKNOWN)[:end] for each in branches):
                return ()
            names = [branch.columns[end - 1] for branch in branches]
            if any(each.columns.index(each.columns[end - 1]) < end - 1 for each in branches):
                return ()  # The name belongs to an earlier column.
        found = [branch.clock(name) for branch, name in zip(branches, names, strict=True)]
        return tuple(filter(None, found)) if all(found) else ()

    operator = " UNION ALL BY NAME " if by_name else " UNION ALL "
    node = Rowwise(
        name=graph.name("rows"),
        inputs=tuple(dict.fromkeys(branch.name for branch in branches)),
        sql=operator.join(f"SELECT * FROM {syntax.quote(branch.name)}" for branch in branches),
    )
    result = graph.add(node, columns, follows)
    for branch in branches:
        usage.copy(branch, result)
        usage.read(branch, [] if by_name else [UNKNOWN])
    return result


def _admit(query: Ast, planned: list[Relation | None]) -> list[Relation]:
    admission.check_modifiers(query)
    kind, second = query["setop_type"], query["children"][1]
    if not kind.startswith("UNION"):
        reason = f"{kind} would keep every row forever; use a SEMI or ANTI join"
        raise Rejection(second, reason, rewrites.EXCEPT)
    if not query["setop_all"]:
        reason = "UNION would keep every row forever to remove duplicates; use UNION ALL"
        raise Rejection(second, reason, rewrites.UNION)
    for child, branch in zip(query["children"], planned, strict=True):
        if branch is None:
            reason = "this branch reads no stream; send its rows from a source stage"
            raise Rejection(child, reason, rewrites.UNION)
        require_final(branch, child)
        starred = any(item["class"] == "STAR" for item in child.get("select_list", ()))
        if kind == "UNION" and starred and UNKNOWN in branch.columns:
            reason = "the order of a stream's columns can change; list them, or add BY NAME"
            raise Rejection(child, reason, rewrites.UNION)
        both = (planned[0] or branch).columns, branch.columns
        if kind == "UNION" and UNKNOWN not in both[0] + both[1] and len(both[0]) != len(both[1]):
            reason = "the first branch has another number of columns; match them, or add BY NAME"
            raise Rejection(child, reason, rewrites.UNION)
    return list(filter(None, planned))
