"""Converts the reports of routing policies to and from messages, within size limits."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from itertools import islice

from conveyor_grpc.wire import policy_report_pb2 as wire
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport, merge_reports

REPORTS_MAX = 32
"""The number of reports on one stage. Those with the worst impact are kept."""
FIGURES_MAX = 16
TEXT_MAX = 512

_IMPACTS = {
    Impact.NONE: wire.POLICY_IMPACT_UNSPECIFIED,
    Impact.WARNING: wire.POLICY_IMPACT_WARNING,
    Impact.SLOWS: wire.POLICY_IMPACT_SLOWS,
    Impact.BLOCKS: wire.POLICY_IMPACT_BLOCKS,
}


def policy_messages(reports: Iterable[PolicyReport]) -> list[wire.PolicyReport]:
    """Merge the reports on one stage and return their messages, the worst first."""
    return [
        wire.PolicyReport(
            policy=one.policy,
            state=one.state,
            message=one.message[:TEXT_MAX],
            impact=_IMPACTS[one.impact],
            remedy=one.remedy[:TEXT_MAX],
            subject=one.subject,
            counters=_figures(one.counters),
            gauges=_figures(one.gauges),
            peaks=_figures(one.peaks),
        )
        for one in sorted(merge_reports(reports), key=lambda one: -one.impact)[:REPORTS_MAX]
    ]


def policy_report(message: wire.PolicyReport) -> PolicyReport:
    """Return the report in a message. An impact from a later release counts as a warning."""
    return PolicyReport(
        policy=message.policy,
        state=message.state,
        message=message.message,
        impact=Impact(message.impact) if message.impact in _IMPACTS.values() else Impact.WARNING,
        remedy=message.remedy,
        subject=message.subject,
        counters=_figures(message.counters),
        gauges=_figures(message.gauges),
        peaks=_figures(message.peaks),
    )


def _figures(figures: Mapping[str, float]) -> dict[str, float]:
    finite = (pair for pair in sorted(figures.items()) if math.isfinite(pair[1]))
    return dict(islice(finite, FIGURES_MAX))
