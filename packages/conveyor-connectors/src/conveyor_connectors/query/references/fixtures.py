"""Replaces reference tables with a test's rows, so that `run_pipeline` needs no database."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from conveyor_registry.model.nested_config import flatten, path_of
from conveyor_sdk.errors import SdkError
from conveyor_sdk.tables.frames import to_arrow


def table_fixtures(stage: str, written: Mapping[str, str]) -> dict[str, str]:
    """Return the name of the fixture, `STAGE.TABLE`, that replaces each key below `tables`."""
    paths = {key: path_of(key) for key in written}
    return {key: f"{stage}.{at[1]}" for key, at in paths.items() if at[0] == "tables" and at[1:]}


def with_fixtures(
    stage: str, written: Mapping[str, str], fixtures: Mapping[str, object], directory: Path
) -> dict[str, str]:
    """Write a stage's fixtures to files, and return the flattened config that reads them.

    Raises:
        SdkError: A table on a server has no fixture.
    """
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency
    import pyarrow.parquet as pq  # noqa: PLC0415

    names = table_fixtures(stage, written)
    config = {key: value for key, value in written.items() if names.get(key) not in fixtures}
    for key in config.keys() & names.keys():
        if path_of(key)[2:] == ("url",) or config[key].startswith("s3://"):
            raise SdkError(
                f'a test reads no table from a server; pass fixtures={{"{names[key]}": [ROW, ...]}}'
            )
    for name in fixtures.keys() & names.values():
        rows, path = fixtures[name], directory / f"{name}.parquet"
        if isinstance(rows, list):
            columns = dict.fromkeys(column for row in rows for column in row)
            if not columns:
                raise SdkError(f"the fixture {name} has no columns; pass an empty Arrow table")
            rows = pa.table({column: [row.get(column) for row in rows] for column in columns})
        pq.write_table(to_arrow(rows), path)
        config |= flatten({"tables": {name.removeprefix(f"{stage}."): str(path)}})
    return config
