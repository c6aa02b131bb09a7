"""The `delta` sink."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from typing import Annotated, Literal, Self

from pydantic import BeforeValidator, field_validator, model_validator

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.fields import listed
from conveyor_connectors.files.s3 import is_s3
from conveyor_connectors.lake.locations import Location
from conveyor_connectors.stage import Stage
from conveyor_sdk import Sink


class DeltaSink(Location, Connector):
    """Appends or merges rows into a Delta Lake table.

    It creates the table and adds new columns. Each call is one Delta commit, and small files are
    compacted automatically. A merge replaces whole rows, so a field that a record omits becomes
    null, and it does not delete. It rewrites every file that holds a changed key.
    """

    connector_type = ConnectorType("delta", "sink", ("deltalake", "pyarrow"), extra="delta")
    guarantee = "exactly once"
    example = "path: lake/customers\nmode: merge\nkey: [id]"

    mode: Literal["append", "merge"] = "append"
    """`merge` replaces the row with the same `key`, or inserts one. It needs ordered edges."""
    key: Annotated[
        tuple[str, ...], BeforeValidator(listed, json_schema_input_type=str | list[str])
    ] = ()
    """With `merge`, the columns that identify a row."""
    partition_by: tuple[str, ...] = ()
    """The partition columns, if the sink creates the table."""

    @field_validator("path")
    @classmethod
    def _check_plain(cls, path: str) -> str:
        # Delta parses the path as a URL, which could name another prefix or server than the one
        # that the policy has checked.
        if is_s3(path) and (re.search(r"[?#%]| $", path) or not path.isprintable()):
            raise ValueError(
                "the URL of a Delta table cannot contain ?, #, % or control characters, or end "
                "with a space"
            )
        return path

    @model_validator(mode="after")
    def _check_key(self) -> Self:
        if (self.mode == "merge") != bool(self.key):
            raise ValueError("key is required with mode: merge, and applies only there")
        return self

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.batch_sinks import batch_sink  # noqa: PLC0415
        from conveyor_connectors.lake.delta import CheckedDelta, write_batch  # noqa: PLC0415

        self.check_path(stage.policy)
        write = partial(write_batch, key=self.key)
        service = batch_sink(stage, CheckedDelta(self, stage.policy), write, self.path)
        service.needs_order = self.mode == "merge"
        return service

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check that the path can be accessed."""
        return [self.check_access(stage.policy)]
