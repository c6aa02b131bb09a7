"""Finds the input row from which each result of the nodes without state derives."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from conveyor_sdk.tables.operators.keys import Integers, integers
from conveyor_sql.plan import Rowwise
from conveyor_sql.running.flow import Flow
from conveyor_sql.running.names import quoted


def traced(flow: Flow, source: str, table: pa.Table, target: str) -> tuple[Integers, pa.Table]:
    """Return what the node `target` makes of an input's rows, and the index of each one's origin.

    A lateral join runs the nodes for each row separately, all in one query.

    Raises:
        QueryError: DuckDB does not support these nodes in a lateral join.
    """
    # The columns are renamed, so that no name in the user's SQL can refer to the outer query.
    names = {f"$column{place}": name for place, name in enumerate(table.column_names)}
    numbered = pa.table([np.arange(len(table)), *table.columns], ["$row", *names])
    columns = ", ".join([f'"{outer}" AS {quoted(name)}' for outer, name in names.items()])
    tables, steps = {"$traced": numbered}, {source: f'SELECT {columns} WHERE "$row" >= 0'}

    def include(name: str) -> None:
        runner = flow.graph.runners.get(name)
        if runner and isinstance(runner.node, Rowwise):
            for one in runner.inputs:
                include(one)
            steps[name] = runner.node.sql
        elif name != source:
            tables[name] = flow.empty(name)

    include(target)
    named = ", ".join([f"{quoted(name)} AS ({sql})" for name, sql in steps.items()])
    each = f"WITH {named} FROM {quoted(target)}"
    found = flow.run(f'SELECT "$row", "$each".* FROM "$traced", LATERAL ({each}) "$each"', tables)
    return integers(found[0]), found.remove_column(0)
