"""The rows that simulated services reject, and the invariants of their dead letters."""

from __future__ import annotations

from collections.abc import Container

from conveyor_sdk.wire import record_pb2
from conveyor_sidecar.core.effects import CallService, StoreDeadLetter
from conveyor_sidecar.core.events import BadRow, Failure, FailureKind
from sidecar_harness.ledger import Broken
from sidecar_harness.records import checksum, names_of, tables_of


class BadRows:
    """Rejects one row in six, except a table's first, and one row per response.

    Invariants:

    * A table skips only rows whose dead letters are stored at that stage.
    * A row's record ID belongs to that row alone.

    Attributes:
        stored: The stage and name of each row that has a dead letter.
    """

    def __init__(self) -> None:
        self.stored: set[tuple[str, str]] = set()
        self._names: dict[tuple[str, bytes], str] = {}

    def failures(self, call: CallService, failed: Container[int]) -> list[Failure]:
        """Return the failures of a call's tables, except for those that have `failed` already."""
        stage, found = call.instance.stage, []
        for place, table in tables_of(call.frame).items():
            names = [f"{table.payload.decode()}#{row}" for row in range(table.table.rows)]
            for row in table.skipped_rows:
                if (stage, names[row]) not in self.stored:
                    raise Broken(f"{stage} skips {names[row]}, which has no dead letter")
            bad = [
                BadRow(row, record_pb2.Record(payload=name.encode()).SerializeToString(), "bad")
                for row, name in enumerate(names)
                if row and row not in table.skipped_rows and checksum(name, stage) % 6 == 0
            ]
            if bad and place not in failed:
                found.append(Failure(place, FailureKind.ROWS, "a bad row", rows=bad[:1]))
        return found

    def buried(self, letter: StoreDeadLetter) -> None:
        """Check and record a stored dead letter of rows."""
        stage, ids = letter.instance.stage, letter.frame.lineage()
        for place, name in enumerate(names_of(letter.frame)):
            known = self._names.setdefault((stage, ids[16 * place : 16 * place + 16]), name)
            if known != name:
                raise Broken(f"{stage}: the rows {known} and {name} have the same record ID")
            self.stored.add((stage, name))
