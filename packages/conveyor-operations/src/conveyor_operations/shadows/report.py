"""The result of a comparison, and its verdict."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Any, Literal

from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_operations.shadows.differences import FieldDifference, affected_rows
from conveyor_operations.shadows.fields import path_name

FIELDS_MAX = 1_000
"""How many distinct fields are counted, and how many differences of one record are listed."""

NOT_COMPARED = {
    "not_sampled": "outside the shadow's share",
    "overloaded": "dropped, because the shadow or the sidecar was busy",
    "no_instance": "dropped, because the shadow had no usable instance",
    "failed": "the call to the shadow failed or timed out",
    "in_flight": "still waiting for the shadow",
    "not_retained": "not identical, and no longer retained; use --for, or lower the share",
    "unreadable": "not identical, in tables that cannot be read; install pyarrow",
}
"""Why a record may not have been compared."""
_SUSPICIOUS = ("failed", "not_retained", "unreadable")
"""The reasons that can depend on the record, so that the others are not a fair sample."""

Verdict = Literal["equal", "different", "inconclusive"]


@dataclass(slots=True)
class ComparisonReport:
    """How a stage and its shadow compare. A table counts as its rows.

    Attributes:
        limit: The maximum length of `records`.
        fields: The number of records that differ in each field.
        records: The first records that differ, as plain data.
        gaps: Why the counts may be incomplete.
        problems: What is or was wrong with the shadow.
    """

    pipeline: str
    stage: str
    stable_version: str
    shadow_version: str
    limit: int
    equal: int = 0
    different: int = 0
    not_compared: dict[str, int] = field(default_factory=lambda: dict.fromkeys(NOT_COMPARED, 0))
    fields: dict[str, int] = field(default_factory=dict)
    records: list[dict[str, Any]] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    @property
    def compared(self) -> int:
        """The number of records with a known result."""
        return self.equal + self.different

    @property
    def coverage(self) -> float:
        """The compared fraction of the sampled records that are no longer in flight."""
        missed = Counter(self.not_compared)
        lost = missed.total() - missed["not_sampled"] - missed["in_flight"]
        return self.compared / max(1, self.compared + lost)

    def verdict(self, min_coverage: float | None = None) -> Verdict:
        """Judge the shadow. With `min_coverage`, it does not matter why records were missed."""
        if self.different:
            return "different"
        if min_coverage is None:
            enough = not any(self.not_compared[reason] for reason in _SUSPICIOUS)
        else:
            enough = self.coverage >= min_coverage
        return "equal" if enough and self.equal and not self.gaps else "inconclusive"

    def add(self, mismatch: wire.Mismatch, differences: list[FieldDifference]) -> None:
        """Count a decoded mismatch."""
        affected = affected_rows(mismatch, differences)
        self.different += affected
        self.equal += (mismatch.rows or 1) - affected
        by_field = defaultdict(list)
        for one in differences:
            by_field[path_name(one.path, indexes=False)].append(one)
        for name, some in by_field.items():
            if name in self.fields or len(self.fields) < FIELDS_MAX:
                self.fields[name] = self.fields.get(name, 0) + affected_rows(mismatch, some)
        if differences and len(self.records) < self.limit:
            listed = [
                {"output": output, "field": path_name(path), "stable": stable, "shadow": shadow}
                for path, stable, shadow, output in differences[:FIELDS_MAX]
            ]
            self.records.append(
                {
                    "id": mismatch.record_id.hex(),
                    "source": mismatch.source,
                    "partition": mismatch.partition,
                    "offset": mismatch.offset,
                    "table_rows": mismatch.rows or None,
                    "differences": listed,
                    "differences_total": len(differences),
                }
            )
