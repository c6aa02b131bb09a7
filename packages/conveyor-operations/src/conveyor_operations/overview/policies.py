"""Presents the reports of routing policies, without knowing any particular policy."""

from conveyor_grpc.convert.policy_reports import policy_report
from conveyor_grpc.wire.admin_pb2 import StageStatus
from conveyor_operations.overview.figures import Data
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport


def policies_of(stage: StageStatus) -> list[PolicyReport]:
    """Return a stage's reports, the worst first."""
    return [policy_report(message) for message in stage.policies]


def restraints(stage: StageStatus) -> list[PolicyReport]:
    """Return the reports of the policies that currently slow or block a stage."""
    return [report for report in policies_of(stage) if report.impact >= Impact.SLOWS]


def policy_sentence(stage: StageStatus, report: PolicyReport) -> str:
    """Describe what a policy is doing. The remedy is included unless the evidence has it."""
    name = f"{report.policy} {report.subject}".rstrip()
    remedy = f"; {report.remedy}" if report.remedy and report.impact < Impact.SLOWS else ""
    return f"stage {stage.stage}: {report.message}{remedy} ({name}: {report.state})"


def policy_evidence(report: PolicyReport) -> tuple[str, ...]:
    """Return a policy's figures as a line of text, after the remedy if it restrains its stage."""
    figures = "; ".join(
        f"{name.replace('_', ' ')}: {f'{value:,.3f}'.rstrip('0').rstrip('.')}"
        for name, value in _figures(report).items()
    )
    return tuple(filter(None, (report.remedy if report.impact >= Impact.SLOWS else "", figures)))


def policy_data(report: PolicyReport) -> Data:
    """Return a report as plain data."""
    return {
        "policy": report.policy,
        "subject": report.subject or None,
        "state": report.state,
        "impact": report.impact.name.lower(),
        "message": report.message,
        "remedy": report.remedy or None,
        "figures": _figures(report),
    }


def _figures(report: PolicyReport) -> dict[str, float]:
    return {**report.gauges, **report.peaks, **report.counters}
