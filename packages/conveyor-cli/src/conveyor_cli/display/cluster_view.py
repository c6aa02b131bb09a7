"""Render `conveyor status`: routers, pipelines with their stages, and sidecars."""

from collections.abc import Iterator

from conveyor_cli.display.lines import STYLES, Group, Printable, Text
from conveyor_cli.display.output import table
from conveyor_cli.display.views import VIEWS
from conveyor_cli.errors import shown
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.overview.checkpoints import last_stored, pause_words
from conveyor_operations.overview.cluster import (
    ClusterView,
    incomplete_since,
    told_tables,
    uncommitted,
)
from conveyor_operations.overview.data import rate_of
from conveyor_operations.overview.figures import (
    age,
    age_of,
    count,
    counted,
    dead_letters_command,
    stored_dead_letters,
)
from conveyor_operations.overview.policies import policies_of, policy_sentence
from conveyor_operations.overview.silence import silence_sentence, unknown_stages
from conveyor_operations.overview.watermarks import behind
from conveyor_operations.overview.why import (
    OLD_MS,
    backlog_sentence,
    checkpoint_findings,
    loss_findings,
    stuck_findings,
)
from conveyor_sdk.carrier.policy_report import Impact

IN_FULL_MAX = 50
"""Above this number of pipelines, each gets one line instead of a table of its stages."""


def rendered(view: ClusterView) -> Printable:
    """Render the cluster view as text."""
    cluster = view.cluster
    head = Text("cluster ", style="bold")
    head.append(shown(cluster.cluster_id[:12]) or "-", style="")
    leader = view.leader
    if leader is None:
        head.append("  no leader", style="bold red")
    else:
        head.append(f"  leader {leader.node_id}", style="green")
    head.append(f"  term {cluster.term}  revision {cluster.revision}", style="")
    parts: list[Printable] = [head, _member_table(view)]
    for held in cluster.held_expiries:
        silent = age(held.silent_ms / 1000)
        text = (
            f"lease expiry postponed: sidecar {held.sidecar_id} has been silent for {silent}: "
            f"{held.reason}"
        )
        parts.append(Text(shown(text), style="yellow"))
    if view.hindrance and view.hindrance not in {member.trouble for member in view.members}:
        parts.append(Text(shown(view.hindrance), style="red"))
    if view.unable_to_write:
        parts.append(Text(shown(view.remedy), style="yellow"))
    if view.trouble and not view.hindrance:
        parts.append(
            Text(shown(f"the state of pipelines and sidecars is unknown: {view.trouble}"), "red")
        )
    if view.trouble:
        return Group(*parts, *_told_tables(view))
    if len(view.pipelines) > IN_FULL_MAX:
        parts += _many_pipelines(view)
    else:
        parts += [part for status in view.pipelines for part in _in_full(view, status)]
    if not view.pipelines:
        parts += [Text(""), Text("no pipelines")]
    parts += [Text(""), _sidecar_table(view)]
    return Group(*parts)


def _in_full(view: ClusterView, status: wire.PipelineStatusResponse) -> Iterator[Printable]:
    """Render a pipeline with its stages."""
    yield Text("")
    yield _pipeline_line(status, view.taken_at)
    yield from _waiting_lines(view, status)
    yield _stage_table(status, view.taken_at)
    yield from _record_lines(status)
    yield from _policy_lines(status, Impact.NONE)
    yield from _source_backlog_lines(status)
    yield from _backlog_lines(status)
    yield from (Text(shown(last_stored(report))) for report in status.checkpoints)
    yield from _checkpoint_lines(status)
    yield from _dead_letter_lines(status)
    yield from _set_aside_lines(status)
    yield from _imbalance_lines(status, view.taken_at)


def _many_pipelines(view: ClusterView) -> Iterator[Printable]:
    """Render one line for each pipeline, followed by any problems."""
    rows = []
    for status in view.pipelines:
        summary, totals = status.summary, [stage.total for stage in status.stages]
        rows.append(
            (
                status.pipeline,
                summary.phase,
                age_of(summary.changed_at, view.taken_at),
                count(sum(one.total.records_in for one in status.stages if one.kind == "Source")),
                count(sum(total.dead_lettered for total in totals)),
                "?" if unknown_stages(status) else count(sum(one.open_records for one in totals)),
                pause_words(summary) or summary.reason,
            )
        )
    columns = ("PIPELINE", "PHASE", "SINCE", "READ", "DEAD", "IN-FLIGHT", "REASON")
    yield Text("")
    yield table(columns, rows)
    for status in view.pipelines:
        wrong = [
            *_record_lines(status),
            *_policy_lines(status, Impact.WARNING),
            *_checkpoint_lines(status),
            *_set_aside_lines(status),
            *_imbalance_lines(status, view.taken_at),
        ]
        if wrong:
            yield Text(f"pipeline {status.pipeline}", style="bold")
            yield from wrong
    yield Text(f"{len(rows)} pipelines; `conveyor status NAME` shows the stages of one")


def _member_table(view: ClusterView) -> Printable:
    rows = []
    for member in view.members:
        answer = member.answer
        rows.append(
            (
                member.node_id,
                member.role,
                member.address,
                member.raft_address,
                answer.term if answer else None,
                answer.applied_index if answer else None,
                answer.version if answer else None,
                (member.trouble or member.suspicion).partition(";")[0] or member.disk_obstacle,
            )
        )
    columns = ("ROUTER", "ROLE", "ADDRESS", "RAFT", "TERM", "APPLIED", "RELEASE", "PROBLEM")
    return table(columns, rows)


def _pipeline_line(status: wire.PipelineStatusResponse, now: float) -> Text:
    phase = status.summary.phase
    line = Text(f"pipeline {status.pipeline}  ", style="bold")
    line.append(phase, style=STYLES.get(phase, ""))
    line.append(f"  since {age_of(status.summary.changed_at, now)}  version {status.version}", "")
    if since := incomplete_since(status, now):
        line.append(f"  counts complete since {since}")
    if reason := pause_words(status.summary) or status.summary.reason:
        line.append(f"  {shown(reason)}", style="yellow")
    return line


def _waiting_lines(view: ClusterView, status: wire.PipelineStatusResponse) -> list[Text]:
    """Report uncommitted records during an outage. Otherwise a commit takes milliseconds."""
    waiting = uncommitted(status)
    if not view.hindrance or not waiting:
        return []
    said = counted(
        count(waiting),
        "record is acknowledged and waits for its position to be committed",
        "records are acknowledged and wait for their positions to be committed",
    )
    return [Text(said, style="yellow")]


def _record_lines(status: wire.PipelineStatusResponse) -> list[Text]:
    """Report silent sidecars, and stages that are stuck, dead-letter or drop records."""
    findings = [*stuck_findings(status), *loss_findings(status)]
    return [
        *(Text(shown(silence_sentence(one)), style="yellow") for one in status.silent_sidecars),
        *(Text(shown(one.sentence), style="red" if one.blocks else "yellow") for one in findings),
    ]


def _policy_lines(status: wire.PipelineStatusResponse, least: Impact) -> list[Text]:
    """Report the routing policies that have at least this impact."""
    styles = {Impact.NONE: "", Impact.BLOCKS: "red"}
    return [
        Text(shown(policy_sentence(stage, report)), style=styles.get(report.impact, "yellow"))
        for stage in status.stages
        for report in policies_of(stage)
        if report.impact >= least
    ]


def _source_backlog_lines(status: wire.PipelineStatusResponse) -> list[Text]:
    """Report how much each source has yet to read, if it says so."""
    backlogs = {
        one.stage: one.total.backlog for one in status.stages if one.total.HasField("backlog")
    }
    return [
        Text(shown(f"{stage} has a backlog of {counted(count(records), 'record')}"))
        for stage, records in backlogs.items()
    ]


def _backlog_lines(status: wire.PipelineStatusResponse) -> list[Text]:
    """Report edges on which records have been waiting for a long time."""
    waiting = [edge for edge in status.edges if edge.oldest_outstanding_ms >= OLD_MS]
    return [
        Text(shown(backlog_sentence(edge)), style="yellow") for edge in waiting if edge.outstanding
    ]


def _checkpoint_lines(status: wire.PipelineStatusResponse) -> list[Text]:
    """Report checkpoints that fail, are slow or are overdue."""
    return [Text(shown(one.sentence), style="yellow") for one in checkpoint_findings(status)]


def _dead_letter_lines(status: wire.PipelineStatusResponse) -> list[Text]:
    """Report stored dead letters, however old they are."""
    if not status.dead_letters_kept:
        return []
    kept = stored_dead_letters(status.dead_letters_kept)
    return [Text(shown(f"{kept}: `{dead_letters_command(status.pipeline)}`"), style="yellow")]


def _set_aside_lines(status: wire.PipelineStatusResponse) -> list[Text]:
    """Report instances that were ejected for failing far more often than their peers."""
    return [
        Text(
            shown(f"{edge.edge.partition('->')[2]}: failing instance ejected: {one}"),
            style="yellow",
        )
        for edge in status.edges
        for one in edge.set_aside
    ]


def _imbalance_lines(status: wire.PipelineStatusResponse, now: float) -> list[Text]:
    """Report recent imbalances in the ledger."""
    return [
        Text(
            shown(f"ledger: edge {span.edge}, {age_of(span.end, now)} ago: {span.reason}"),
            style="red",
        )
        for span in status.imbalances
    ]


_STAGE_COLUMNS = (
    "STAGE",
    "KIND",
    "SERVICE",
    "INSTANCES",
    "IN",
    "OUT",
    "FILTERED",
    "CONSUMED",
    "DEAD",
    "DROPPED",
    "IN-FLIGHT",
    "RATE/S",
    "WATERMARK",
    "LAST ERROR",
)


def _stage_table(status: wire.PipelineStatusResponse, now: float) -> Printable:
    rows = []
    unknown = unknown_stages(status)
    drops = any(stage.total.dropped for stage in status.stages)
    for stage in status.stages:
        total, have = stage.total, len(stage.instances)
        rate = rate_of(stage)
        # Without a current report, totals are lower bounds and the other figures are unknown.
        more = "+" if stage.stage in unknown else ""
        rows.append(
            (
                stage.stage,
                stage.kind,
                stage.service_name,
                f"{have}/{stage.wanted}" if stage.wanted else have,
                count(total.records_in) + more,
                count(total.records_out) + more,
                count(total.filtered - total.consumed) + more,
                count(total.consumed) + more if total.consumed else None,
                count(total.dead_lettered) + more,
                count(total.dropped) + more if drops else None,
                "?" if more else count(total.open_records),
                "?" if more else None if rate is None else count(rate),
                behind(total, now),
                total.last_error[:200],
            )
        )
    return table(_STAGE_COLUMNS, rows)


def _told_tables(view: ClusterView) -> list[Printable]:
    """Render the routing tables that sidecars keep using while there is no leader."""
    rows = [
        (sidecar_id, f"r{one.revision}", age_of(one.at, view.taken_at))
        for sidecar_id, one in told_tables(view).items()
    ]
    if not rows:
        return []
    head = Text("sidecars keep using their routing tables; positions cannot be committed yet")
    return [Text(""), head, table(("SIDECAR", "TABLE", "CONFIRMED"), rows)]


def _sidecar_table(view: ClusterView) -> Printable:
    if not view.sidecars:
        return Text("no sidecars")
    sidecars = VIEWS["sidecars"]
    columns = ("SIDECAR", *sidecars.columns[2:])
    rows = [sidecars.row(resource, view.taken_at)[1:] for resource in view.sidecars]
    return table(columns, rows)
