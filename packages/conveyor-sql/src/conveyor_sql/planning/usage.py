"""Finds the columns of each input that a query may read, so that the stage can drop the others."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable

from conveyor_sql.planning import scopes, syntax
from conveyor_sql.planning.graph import UNKNOWN, Relation
from conveyor_sql.planning.scopes import Block
from conveyor_sql.planning.syntax import fold


class Usage:
    """The names read from each node, where `UNKNOWN` stands for all of its columns."""

    def __init__(self) -> None:
        self._names: dict[str, set[str]] = defaultdict(set)
        self._copied: dict[str, set[str]] = defaultdict(set)

    def columns(self, node: str) -> frozenset[str] | None:
        """Return the names read from a node, or None for all."""
        names = self._names[node]
        return None if UNKNOWN in names else frozenset(names)

    def read(self, relation: Relation, names: Iterable[str]) -> None:
        """Record names as read from `relation`, and from the nodes whose columns it copies."""
        lowered = {fold(name) for name in names}
        self._names[relation.name] |= lowered
        for node in self._copied[relation.name]:
            # DuckDB calls a second column `x` of a subquery `x_1`.
            self._names[node] |= lowered | {re.sub(r"_\d+$", "", name) for name in lowered}

    def copy(self, source: Relation, result: Relation) -> None:
        """Record that `result` passes on the columns of `source` without naming them."""
        self._copied[result.name] |= {source.name} | self._copied[source.name]

    def select(self, block: Block, result: Relation) -> None:
        """Record what a SELECT reads."""
        select = block.select
        parts = list(syntax.walk(select))
        plain = [item for item in select["select_list"] if _is_plain_star(item)]
        by_all = select["modifiers"] or select["aggregate_handling"] == "FORCE_AGGREGATES"
        others = [item for item in select["select_list"] if by_all or item not in plain]
        everything = scopes.has_star({**select, "select_list": others}) or any(
            part.get("ref_type") == "NATURAL" for part in parts
        )
        for source in block.streams:
            assert source.relation is not None
            names = [UNKNOWN] if everything else []
            for part in parts:
                path, table = syntax.path(part), block.qualifier(part)
                names += path[:1] if table is None else path[1:2] if table is source else ()
                names += part.get("using_columns", ())
                inner_star = fold(part.get("relation_name", "")) == source.alias
                if path == (source.alias,) or (inner_star and part not in plain):
                    names.append(UNKNOWN)
                elif part.get("relation_name") and not inner_star:
                    names.append(part["relation_name"])
            if any(output.source is source for output in block.outputs):
                self.copy(source.relation, result)
                for star in plain:
                    names += star["exclude_list"] + [each["key"] for each in star["replace_list"]]
                    names += [each["column"] for each in syntax.walk(star) if "column" in each]
            self.read(source.relation, names)


def _is_plain_star(item: syntax.Ast) -> bool:
    return bool(item["class"] == "STAR" and not item["columns"])
