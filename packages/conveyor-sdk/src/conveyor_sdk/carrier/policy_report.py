"""The report through which a routing policy appears in status, `why`, metrics and the dashboard."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum


class Impact(IntEnum):
    """What a policy's state means for the records of a stage, from harmless to worst."""

    NONE = 0
    WARNING = 1
    """Records flow at full speed, but something needs attention."""
    SLOWS = 2
    """The policy limits the stage's throughput, so more instances would not help."""
    BLOCKS = 3
    """The policy lets no records through, apart from probes."""


@dataclass(frozen=True, slots=True)
class PolicyReport:
    """The state of one policy at one stage, as an instance or the leader sees it.

    The policy, state, subject and figure names become metric labels, so they must have few values.

    Attributes:
        policy: Its manifest key, such as `rateLimit`.
        state: A lower-case word, such as `throttling`.
        message: What is happening, as a clause that follows "stage NAME: ".
        impact: What the state means for the stage's records.
        remedy: What an operator can do about it.
        subject: Distinguishes reports of one policy at one stage, such as an edge's name.
        counters: Figures that only grow. Instances add up.
        gauges: Current figures. Instances add up.
        peaks: Current figures, such as ratios and durations, of which the largest is reported.
    """

    policy: str
    state: str
    message: str
    impact: Impact = Impact.NONE
    remedy: str = ""
    subject: str = ""
    counters: Mapping[str, float] = field(default_factory=dict)
    gauges: Mapping[str, float] = field(default_factory=dict)
    peaks: Mapping[str, float] = field(default_factory=dict)


def merge_reports(reports: Iterable[PolicyReport]) -> list[PolicyReport]:
    """Combine the reports on one stage into one for each policy and subject.

    The first report with the worst impact supplies the state, message and remedy.
    """
    merged: dict[tuple[str, str], PolicyReport] = {}
    for report in reports:
        key = report.policy, report.subject
        merged[key] = _merge(merged[key], report) if key in merged else report
    return [merged[key] for key in sorted(merged)]


def _merge(first: PolicyReport, second: PolicyReport) -> PolicyReport:
    higher = {name: max(peak, first.peaks.get(name, peak)) for name, peak in second.peaks.items()}
    return replace(
        second if second.impact > first.impact else first,
        counters=_sum(first.counters, second.counters),
        gauges=_sum(first.gauges, second.gauges),
        peaks={**first.peaks, **higher},
    )


def _sum(first: Mapping[str, float], second: Mapping[str, float]) -> dict[str, float]:
    return {name: first.get(name, 0) + second.get(name, 0) for name in (*first, *second)}
