"""Rejects the constructs that cannot run on a stream, whatever its windows are."""

from __future__ import annotations

from conveyor_sql.planning import functions, rewrites, scopes, syntax
from conveyor_sql.planning.scopes import Block
from conveyor_sql.planning.syntax import Ast, Rejection

_EXPRESSIONS = frozenset(
    {"BETWEEN", "CASE", "CAST", "COLLATE", "COLUMN_REF", "COMPARISON", "CONJUNCTION", "CONSTANT"}
    | {"FUNCTION", "LAMBDA", "OPERATOR", "STAR", "SUBQUERY", "TYPE", "WINDOW"}
)
_ADVICE = {
    "PARAMETER": "a stage's query has no parameters; write the value in the query",
    "POSITIONAL_REFERENCE": "the position of a column can change in a stream; use its name",
}


def check_expressions(query: Ast) -> None:
    """Reject unknown kinds of expression, and anything whose result differs between runs."""
    for part in syntax.walk(query):
        # The parser itself adds positional references, for `ARRAY(SELECT ... ORDER BY ...)`.
        is_added = part.get("class") == "POSITIONAL_REFERENCE" and not part.get(
            "query_location_length"
        )
        if "class" in part and part["class"] not in _EXPRESSIONS and not is_added:
            raise Rejection(part, _ADVICE.get(part["class"], "this expression is not supported"))
        if functions.is_volatile(part):
            raise Rejection(
                part,
                f"{syntax.function_name(part) or syntax.path(part)[0]} would give another result "
                "when a record is redelivered; compute the value from the row's columns",
                rewrites.DETERMINISTIC,
            )
        if part.get("sample"):
            raise Rejection(
                part.get("from_table", part),
                "a sample would depend on how rows are batched; filter by a hash of a column",
                rewrites.SAMPLE,
            )


def check_lambdas(query: Ast) -> None:
    """Reject `x.y` if `x` is both a parameter and a table. Only the table's columns decide it."""
    parts = list(syntax.walk(query))
    tables = {(syntax.table_alias(part),) for part in parts if "column_name_alias" in part}
    for function in (part for part in parts if part.get("syntax_type") == "LAMBDA_KEYWORD"):
        both = tables & set(map(syntax.path, syntax.walk(function["lhs"])))
        for part in syntax.walk(function["expr"]):
            if (names := syntax.path(part))[1:] and names[:1] in both:
                reason = f"{names[0]} is both a table and a lambda's parameter; rename one of them"
                raise Rejection(part, reason)


def check_modifiers(query: Ast) -> None:
    """Reject LIMIT on a stream, and ORDER BY unless it chooses the rows of DISTINCT ON."""
    chooses = any(modifier.get("distinct_on_targets") for modifier in query["modifiers"])
    for modifier in reversed(query["modifiers"]):
        if modifier["type"] not in ("DISTINCT_MODIFIER", "ORDER_MODIFIER"):
            raise Rejection(
                modifier,
                "LIMIT and OFFSET need the whole stream; keep the first rows of each window",
                rewrites.TOP,
            )
        if modifier["type"] == "ORDER_MODIFIER" and not chooses:
            raise Rejection(
                {"keys": modifier, "otherwise": query},
                "ORDER BY would wait for the end of the stream; remove it and sort where you read "
                "the results, or rank the rows of each window",
                rewrites.TOP,
            )


def check_distinct_on(select: Ast) -> None:
    """Reject a star that changes columns, because the keys of DISTINCT ON could mean either."""
    if not any(modifier.get("distinct_on_targets") for modifier in select["modifiers"]):
        return
    for item in filter(scopes.has_star, select["select_list"]):
        if item["class"] != "STAR" or any(map(item.get, ("alias", "replace_list", "rename_list"))):
            raise Rejection(
                item,
                "DISTINCT ON cannot be combined with REPLACE, RENAME or an expression of COLUMNS; "
                "list the columns, or use QUALIFY",
                rewrites.DEDUPLICATED,
            )


def check_reference_join(join: Ast, *, stream_is_left: bool) -> None:
    """Reject a join with a reference table in which one stream row affects another's result."""
    kinds = ("INNER", "LEFT", "SEMI", "ANTI") if stream_is_left else ("INNER", "RIGHT")
    forms = ("REGULAR", "NATURAL", "CROSS", *(("ASOF",) if stream_is_left else ()))
    if join["join_type"] not in kinds or join["ref_type"] not in forms:
        raise Rejection(
            join,
            "this join's result for a row of the reference table depends on the whole stream; "
            "put the stream on the left of an inner, LEFT, SEMI, ANTI or ASOF join",
            rewrites.LOOKUP,
        )


def check_subqueries(block: Block) -> None:
    """Reject an aggregate of the stream's columns in a subquery: SQL computes it outside."""
    outer = {source.alias for source in block.streams}
    items = block.select["select_list"]
    # Beside a plain column, DuckDB itself rejects such an aggregate.
    alone = not (scopes.references(items) or scopes.has_star(items) or functions.aggregates(items))
    for query in syntax.walk([items, block.select["qualify"], block.select["having"]]):
        if query.get("type") != "SELECT_NODE":
            continue
        inner = {source.alias for source in Block(block.graph, query).sources}
        doubtful = alone or query["from_table"]["type"] == "EMPTY"
        for call in functions.aggregates(query):
            tables = {syntax.path(each)[0] for each in scopes.references(call)}
            if tables and not tables & inner and (doubtful or tables <= outer):
                reason = (
                    "this aggregate may read only the stream; move it out of the subquery, "
                    "or qualify its columns with the subquery's table"
                )
                raise Rejection(call, reason, rewrites.GROUPED)


def check_uncorrelated(query: Ast, neighbours: set[str]) -> None:
    """Reject a subquery of a stream that refers to the tables next to it in FROM."""
    parts = list(syntax.walk(query))
    own = set(map(syntax.table_alias, parts))
    for part in parts:
        if syntax.path(part)[1:] and syntax.path(part)[0] in neighbours - own:
            reason = "a lateral subquery would read the whole stream for each row; use a join"
            raise Rejection(part, reason, rewrites.LOOKUP)


def check_portable(tree: list[Ast]) -> None:
    """Reject the types of columns that would change as they pass between nodes."""
    for item in tree:
        if syntax.function_name(item) == "row":
            reason = "a tuple cannot pass between the steps of a query; name its fields"
            raise Rejection(item, reason, "SELECT {id: id, shop: shop} AS pair FROM input")
    for part in syntax.walk(tree, lambda each: not str(each.get("type")).startswith("COMPARE_")):
        if part.get("class") == "COLLATE" or part.get("type_name", "").lower() == "enum":
            raise Rejection(
                {"part": part, "otherwise": tree},
                "a collation or an ENUM type is lost between the steps of a query; "
                "use it in the outermost SELECT, or normalize the value",
                "SELECT lower(strip_accents(shop)) AS shop FROM input",
            )
