"""Spells out the names and arguments that a query leaves implicit, so that rewriting keeps them."""

from __future__ import annotations

from conveyor_sql.planning import scopes, syntax
from conveyor_sql.planning.syntax import Ast

_SCHEMAS = ("main", "pg_catalog", "system")
_FIRST_FIELD = {"struct_pack": 0, "union_value": 0, "struct_insert": 1, "struct_update": 1}


def spell_out(part: Ast) -> Ast:
    """Name output columns and struct fields, and turn `x.lower()` into `lower(x)`."""
    if part.get("type") == "SELECT_NODE":
        part = {**part, "select_list": [_named(item) for item in part["select_list"]]}
    elif name := syntax.function_name(part):
        part = _call(part, name)
    part = {key: syntax.transform(value, spell_out) for key, value in part.items()}
    return _with_own_names(part) if part.get("syntax_type") == "LAMBDA_KEYWORD" else part


def _with_own_names(function: Ast) -> Ast:
    """Rename a lambda's parameters, which would hide a column that is moved into its body."""
    parameters = {syntax.path(each) for each in scopes.references(function["lhs"])}

    def renamed(part: Ast) -> Ast | None:
        if syntax.path(part)[:1] not in parameters:
            return None
        name, *fields = part["column_names"]
        return {**part, "column_names": [f"$lambda {name}", *fields]}

    return dict(syntax.transform(function, renamed))


def _named(item: Ast) -> Ast:
    if syntax.path(item) or scopes.has_star(item):
        return item
    return syntax.aliased(item, syntax.output_name(item))


def _call(call: Ast, name: str) -> Ast:
    given = list(call["arguments"])
    *receiver, _ = call["qualified_name"]["path"]
    if receiver and receiver[0].lower() not in _SCHEMAS:
        given.insert(0, {"name": "", "expression": syntax.column(*receiver)})
        call = {**call, "catalog": "", "schema": "", "qualified_name": {"path": [name]}}
    for index in range(_FIRST_FIELD.get(name, len(given)), len(given)):
        value = given[index]["expression"]
        if syntax.path(value) and not given[index]["name"]:
            field = syntax.output_name(value)
            given[index] = {"name": field, "expression": syntax.aliased(value, field)}
    return {**call, "arguments": given}
