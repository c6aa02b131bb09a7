"""Compare the output of a Nexmark query, from either system, with one DuckDB query."""

from __future__ import annotations

from pathlib import Path

from conveyor_sql.macros import MACROS
from whole_jobs.nexmark.queries import FORMATS, QUERIES, views
from whole_jobs.results import Expected


class ExpectedOfQuery(Expected):
    """The rows that a query must produce. Of the updates of q4, the final state is compared."""

    def _query(self, inputs: Path) -> str:
        self._database.execute(MACROS).execute(views(self._job, inputs))
        return QUERIES[self._job]

    def _reader(self, files: list[str]) -> str:
        if FORMATS[self._job] == "parquet":
            return f"read_parquet({files}, union_by_name = true)"
        with Path(files[0]).open() as file:
            first = file.readline()
        if FORMATS[self._job] == "csv":  # Flink writes neither a header nor the partition columns.
            names = list(self._types)[: first.count(",") + 1]
            header = f"header = {first.startswith(names[0])}, names = {names}"
            return f"read_csv({files}, {header}, all_varchar = true, hive_partitioning = true)"
        changes = f"read_ndjson({files})"
        if '"op"' in first:  # Flink writes an update as a deletion and an insertion.
            state = (
                f"SELECT after::JSON AS r FROM {changes} WHERE op = 'c' "
                f"EXCEPT ALL SELECT before::JSON FROM {changes} WHERE op = 'd'"
            )
            return f"(SELECT r.category AS category, r.price AS price FROM ({state}))"
        return (
            "(SELECT category, arg_max_null(price, ordinality) AS price "
            f"FROM {changes} WITH ORDINALITY GROUP BY category)"
        )
