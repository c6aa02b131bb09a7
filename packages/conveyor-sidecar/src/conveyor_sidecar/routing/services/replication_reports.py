"""Turns the lag of a change data capture source into a report for status and metrics."""

from __future__ import annotations

from conveyor_sdk.carrier.policy_report import Impact, PolicyReport
from conveyor_sdk.wire.source_pb2 import ReplicationLag

_TEXT_MAX = 200
_FIGURES = {
    "seconds": ("lag_seconds", "lag {:,.1f}s", 1),
    "unread_bytes": ("unread_bytes", "{:,.1f} MiB of log unread", 2**20),
    "retained_bytes": ("retained_bytes", "{:,.1f} MiB retained on the server", 2**20),
}


def replication_report(lag: ReplicationLag) -> PolicyReport:
    """Return the report, without the figures that the source does not know."""
    clauses, peaks = [lag.activity[:_TEXT_MAX]], {}
    for field, value in lag.ListFields():
        if field.name in _FIGURES:
            name, form, unit = _FIGURES[field.name]
            peaks[name] = value
            clauses.append(form.format(value / unit))
    return PolicyReport(
        "replication",
        "snapshot" if lag.activity else "streaming",
        ", ".join(filter(None, clauses)) or "the lag is unknown",
        Impact.WARNING if lag.warning else Impact.NONE,
        lag.warning[:_TEXT_MAX],
        peaks=peaks,
    )
