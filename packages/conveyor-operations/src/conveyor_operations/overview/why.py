"""Explain why a pipeline is slow or stuck, by applying rules to its status.

When a sink stops, backpressure stops everything upstream: queues fill, credit runs out, and the
source stops reading. The counters then show trouble at every stage. A stage that waits for a
downstream stage is only a victim. The cause is the stage closest to the sinks that has a problem of
its own, so the rules walk from the sinks to the sources and skip stages under backpressure.

The rules are pure functions. Each examines one stage or edge and returns a cause with its figures.
Causes that block (no service, dead letters that cannot be stored, an unreachable consumer) rank
above causes that only slow the pipeline (retries, slow calls, a busy stage), wherever they occur. A
silent sidecar ranks above both, because the figures of its stages are stale.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse, StageStatus
from conveyor_grpc.wire.sidecar_pb2 import EdgeAccount, StageCounters
from conveyor_operations.overview.checkpoints import is_overdue, last_stored, pause_words
from conveyor_operations.overview.cluster import (
    ClusterView,
    incomplete_since,
    told_tables,
    uncommitted,
)
from conveyor_operations.overview.figures import (
    age,
    count,
    counted,
    dead_letters_command,
    stored_dead_letters,
)
from conveyor_operations.overview.policies import (
    policies_of,
    policy_evidence,
    policy_sentence,
    restraints,
)
from conveyor_operations.overview.silence import silence_sentence, unknown_stages
from conveyor_operations.overview.watermarks import holder
from conveyor_sdk.carrier.policy_report import Impact
from conveyor_sdk.errors import WAITS_FOR_CONFIG

SLOW_CALL_MS = 1_000
"""A call to a service is reported as slow after this time."""
CUT_WAIT_MS = 2_000
"""A table that waits this long for the commit of its cut is reported."""
OLD_MS = 10_000
"""An unacknowledged record is reported as old after this time."""
STUCK_MS = 10_000
"""A stage is stuck when its calls have failed for this long without one record succeeding."""
ALL_RECORDS_MIN = 5
"""The minimum sample for the claim that every record is dead-lettered or filtered."""
WAITS_FOR_SECRET = ("waits for ${env:", "waits for ${file:")
"""The prefixes of the error with which a sidecar reports a missing secret."""
WAITS_FOR_TABLES = "waits for a service that accepts tables"
"""The error with which a sidecar reports that it holds tables which its service cannot read."""
LEAVES_OUT = " leaves out "
"""The phrase with which routers report instances excluded for their database, input or config."""
OTHER_INPUT = "its positions belong to another input"
"""The phrase with which routers report a source that waits for a seek."""
_NEXT_STAGE = re.compile(r"; (?=stage ')")


@dataclass(frozen=True, slots=True)
class Cause:
    """One reason why a pipeline is slow or stuck.

    Attributes:
        place: The affected stage or edge.
        sentence: A description of the problem.
        evidence: The figures that support it.
        blocks: Whether no records pass there, or some records never will.
        unknown: Whether the cause is that a sidecar has no current report.
    """

    place: str
    sentence: str
    evidence: tuple[str, ...] = ()
    blocks: bool = False
    unknown: bool = False


@dataclass(frozen=True, slots=True)
class Explanation:
    """The result of `why`: the main cause, its evidence, and any other causes.

    Attributes:
        sentence: The explanation, in one sentence.
        evidence: The figures that support it.
        others: Further causes.
        culprit: The stage or edge that is the cause, `routers`, or an empty string if there is no
            problem.
        blocks: Whether no records pass there, or some records never will.
        unknown: Whether the cause is that a sidecar has no current report.
        policies: The state of each routing policy that causes no problem.
    """

    sentence: str
    evidence: tuple[str, ...] = ()
    others: tuple[Cause, ...] = ()
    culprit: str = ""
    blocks: bool = False
    unknown: bool = False
    policies: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _Graph:
    """The edges into and out of each stage, and the stages that have no instance."""

    into: Mapping[str, list[EdgeAccount]] = field(default_factory=dict)
    out_of: Mapping[str, list[EdgeAccount]] = field(default_factory=dict)
    vacant: frozenset[str] = frozenset()

    @classmethod
    def of(cls, status: PipelineStatusResponse) -> "_Graph":
        into: dict[str, list[EdgeAccount]] = {}
        out_of: dict[str, list[EdgeAccount]] = {}
        for edge in status.edges:
            producer, _, consumer = edge.edge.partition("->")
            out_of.setdefault(producer, []).append(edge)
            into.setdefault(consumer, []).append(edge)
        finished: dict[str, bool] = {}
        for position in status.positions:
            finished[position.stage] = finished.get(position.stage, True) and position.finished
        vacant = frozenset(
            stage.stage
            for stage in status.stages
            if not stage.instances and not finished.get(stage.stage)
        )
        return cls(into, out_of, vacant)

    def is_victim(self, stage: str) -> bool:
        """Return whether a downstream stage grants no credit, is unreachable or has no instance."""
        return any(
            edge.lanes_starved
            or edge.lanes_open < edge.lanes
            or edge.edge.partition("->")[2] in self.vacant
            for edge in self.out_of.get(stage, ())
        )


def explain(status: PipelineStatusResponse) -> Explanation:
    """Explain why a pipeline is slow or stuck, or report that it is neither."""
    found = _explain_pause(status) if status.summary.paused_for else _explain_records(status)
    warnings = [one for stage in status.stages for one in _policies(stage, Impact.WARNING)]
    return replace(
        found,
        evidence=(*found.evidence, *map(last_stored, status.checkpoints)),
        policies=tuple(_policy_notes(status)),
        others=(
            *found.others,
            *_unreachable_letters(status),
            *checkpoint_findings(status),
            *warnings,
        ),
    )


def _policy_notes(status: PipelineStatusResponse) -> list[str]:
    """Describe the policies that are configured and cause no problem."""
    return [one.sentence for stage in status.stages for one in _policies(stage, Impact.NONE)]


def _policies(stage: StageStatus, impact: Impact) -> list[Cause]:
    """Return the routing policies that have this impact on a stage."""
    return [
        Cause(
            stage.stage,
            policy_sentence(stage, one),
            policy_evidence(one),
            blocks=impact is Impact.BLOCKS,
        )
        for one in policies_of(stage)
        if one.impact is impact
    ]


def _unreachable_letters(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Yield silent sidecars that run no stage but hold dead letters."""
    for silent in status.silent_sidecars:
        if not silent.stages:
            yield Cause("dead letters", silence_sentence(silent), unknown=True)


def checkpoint_findings(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Yield the problems with a pipeline's checkpoints. None of them delays records."""
    for one in status.checkpoints:
        if one.failure:
            yield Cause(
                "checkpoints",
                f"cannot store a checkpoint in {one.place} (records are not affected): "
                f"{one.failure}",
            )
        elif one.slow:
            yield Cause(
                "checkpoints", f"{one.place} is slow: checkpoints are delayed, but records are not"
            )
        elif is_overdue(one):
            yield Cause(
                "checkpoints",
                f"a checkpoint is overdue in {one.place}: the interval is "
                f"{age(one.every_ms / 1_000)}",
            )


def _explain_pause(status: PipelineStatusResponse) -> Explanation:
    """Explain a pause for a checkpoint, and name the stage that has not drained yet."""
    said = f"{status.pipeline} {pause_words(status.summary)}"
    after = "it resumes automatically, within a minute even if the checkpoint command was killed"
    if status.summary.phase == "Stopped":
        return Explanation(said, (after,))
    busy = [stage for stage in reversed(status.stages) if stage.total.open_records]
    held = tuple(f"stage {stage.stage}: {line}" for stage in busy for line in _held(stage))
    if not busy:
        waits = (
            "its positions to be committed" if uncommitted(status) else "a report from its sidecars"
        )
        return Explanation(f"{said}, and waits for {waits}", (after,))
    findings = ranked_findings(status)
    last = busy[0].stage
    return Explanation(
        f"{said}, and waits for stage {last}",
        (*held, after),
        tuple(findings),
        last,
        any(finding.blocks for finding in findings),
    )


def _explain_records(status: PipelineStatusResponse) -> Explanation:
    summary = status.summary
    if summary.phase != "Running":
        reason = f": {summary.reason}" if summary.reason else ""
        others = ranked_findings(status) if summary.phase == "Draining" else []
        said = f"{status.pipeline} is {summary.phase.lower()}{reason}"
        return Explanation(said, _not_delivered(status), tuple(others))
    findings = ranked_findings(status)
    held = holder(status)
    remarks: tuple[str, ...] = () if held is None else (held,)
    remarks += tuple(part for part in summary.reason.split("; ") if LEAVES_OUT in part)
    if not findings:
        flowing = _flowing(status)
        return replace(flowing, evidence=flowing.evidence + remarks)
    first, *others = findings
    return Explanation(
        first.sentence,
        first.evidence + remarks,
        tuple(others),
        first.place,
        first.blocks,
        first.unknown,
    )


def ranked_findings(status: PipelineStatusResponse) -> list[Cause]:
    """Return all causes, the worst first. Within a rank, downstream stages come first."""
    found = [*_silences(status), *_findings(status), *loss_findings(status)]
    return sorted(found, key=lambda finding: (not finding.unknown, not finding.blocks))


def _silences(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Yield sidecars that run stages and have no current report."""
    for silent in status.silent_sidecars:
        if silent.stages:
            check = "check that it is running and can reach the routers: `conveyor get sidecars`"
            wait = "its next heartbeat is due within seconds"
            advice = check if silent.HasField("silent_ms") else wait
            yield Cause(silent.stages[0], silence_sentence(silent), (advice,), unknown=True)


def loss_findings(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Yield the stages that have dead-lettered or dropped records in about the last minute."""
    for stage in reversed(status.stages):
        recent = stage.recent
        window = f"in the last {age(max(1, recent.window_ms / 1_000))}"
        received = f"it received {counted(count(recent.records_in), 'record')} in that time"
        if recent.dead_lettered:
            succeeded = recent.records_out + recent.filtered
            every = not succeeded and recent.dead_lettered >= ALL_RECORDS_MIN
            error = f"; last error: {stage.total.last_error}" if stage.total.last_error else ""
            yield Cause(
                stage.stage,
                f"stage {stage.stage} dead-letters {'every record' if every else 'records'}: "
                f"{count(recent.dead_lettered)} {window}{error}",
                (received, f"`{dead_letters_command(status.pipeline)}` shows them by reason"),
                blocks=every,
            )
        if recent.dropped:
            yield Cause(
                stage.stage,
                f"stage {stage.stage} drops records on an edge with `slow: drop`: "
                f"{count(recent.dropped)} {window}",
                (received, "the downstream stage cannot keep up; dropped records are lost"),
            )


def stuck_findings(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Yield the stages whose config is invalid, or whose calls keep failing or timing out."""
    graph, unknown = _Graph.of(status), unknown_stages(status)
    for stage in status.stages:
        if stage.stage not in unknown and (finding := _config(stage) or _stuck(stage, graph)):
            yield _with_backlog(finding, graph)


def explain_outage(view: ClusterView) -> Explanation:
    """Explain what it means for every pipeline that the routers cannot commit changes."""
    answering = sum(member.answer is not None for member in view.members)
    tables = told_tables(view).values()
    ages = [view.taken_at - table.at.ToNanoseconds() / 1e9 for table in tables]
    evidence = [f"{answering} of {len(view.members)} routers respond"]
    if ages:
        evidence.append(
            f"{counted(len(ages), 'sidecar keeps', 'sidecars keep')} running; "
            f"the oldest routing table is {age(max(ages))} old"
        )
    waiting = sum(uncommitted(status) for status in view.pipelines)
    if waiting:
        evidence.append(
            counted(
                count(waiting),
                "acknowledged record waits for its position to be committed",
                "acknowledged records wait for their positions to be committed",
            )
        )
    held = [
        f"{status.pipeline}: {cause.sentence}"
        for status in view.pipelines
        for cause in filter(None, map(_uncut, status.stages))
    ]
    evidence += held
    if view.unable_to_write or view.suspects:
        evidence.append(view.remedy)
    flow = "sources of tables wait," if held else "records keep flowing, but"
    return Explanation(
        f"{view.hindrance}: {flow} positions cannot be committed, and the work "
        "of a failed sidecar cannot be reassigned",
        tuple(evidence),
        culprit="routers",
        blocks=True,
    )


def with_disks(found: Explanation, view: ClusterView) -> Explanation:
    """Add routers that cannot write to disk. They become the main cause if they break the
    quorum.
    """
    hindered = view.unable_to_write
    if not hindered:
        return found
    if not view.hindrance:
        others = [
            Cause(each.name, f"{each.name} cannot write: {each.disk_obstacle}", (view.remedy,))
            for each in hindered
        ]
        return replace(found, others=(*found.others, *others))
    former = (Cause(found.culprit, found.sentence, found.evidence),) if found.culprit else ()
    return replace(explain_outage(view), others=(*former, *found.others))


def _findings(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Apply the rules to every stage and edge, starting at the sinks."""
    graph, unknown = _Graph.of(status), unknown_stages(status)
    for stage in reversed(status.stages):
        if stage.stage in graph.vacant:
            yield _with_backlog(_unassigned(stage, status.summary.reason), graph)
            continue
        if stage.stage in unknown:
            continue
        for edge in graph.out_of.get(stage.stage, ()):
            if edge.lanes_open < edge.lanes:
                yield _unreachable(edge)
            if edge.spill_refused:
                yield _unspilled(edge)
            if edge.set_aside:
                yield _set_aside(edge)
        yield from (_with_backlog(finding, graph) for finding in _own(stage, graph))
    for span in status.imbalances:
        yield Cause(
            span.edge,
            f"edge {span.edge} did not deliver exactly the records that were sent: {span.reason}",
            (
                f"{counted(count(span.missing), 'record')} missing, "
                f"{count(span.surplus)} surplus; they are redelivered",
                "if the edge carries tables, upgrade the consumer's sidecar: releases before 0.3.0 "
                "cannot acknowledge them",
            ),
        )


def _own(stage: StageStatus, graph: _Graph) -> list[Cause]:
    """Return the problems of the stage itself, the worst first."""
    if (unmet := _secret(stage) or _config(stage) or _tables(stage)) is not None:
        return [unmet]
    stuck = _stuck(stage, graph)
    symptoms = [stuck] if stuck is not None else [_retries(stage), _slow_call(stage)]
    found = [_disconnected(stage), _unread(stage), _uncut(stage), _letters(stage)]
    blocking = _policies(stage, Impact.BLOCKS)
    found += [*blocking, *_policies(stage, Impact.SLOWS), *(() if blocking else symptoms)]
    own = [finding for finding in found if finding is not None]
    if own or graph.is_victim(stage.stage):
        return own
    return list(_busy(stage, graph))


def _with_backlog(finding: Cause, graph: _Graph) -> Cause:
    """Add the backlog of the stage's incoming edges to the evidence."""
    edges = graph.into.get(finding.place, ())
    backlogs = [backlog_sentence(edge) for edge in edges if edge.outstanding]
    return replace(finding, evidence=(*finding.evidence, *backlogs))


def backlog_sentence(edge: EdgeAccount) -> str:
    """Describe how many records on an edge are unacknowledged, and for how long."""
    return (
        f"{counted(count(edge.outstanding), 'record is', 'records are')} outstanding "
        f"on edge {edge.edge}, the oldest for "
        f"{age(edge.oldest_outstanding_ms / 1_000)}"
    )


def _unassigned(stage: StageStatus, reason: str) -> Cause:
    parts = _NEXT_STAGE.split(reason)
    own = next((one for one in parts if one.startswith(f"stage {stage.stage!r} ")), "")
    if own and (stage.hosts or "connector host" in own or OTHER_INPUT in own):
        cause = own.removeprefix(f"stage {stage.stage!r} ").removeprefix("waits: ")
        cause = f"it {cause}" if cause.startswith(("is ", "waits ")) else cause
        return Cause(stage.stage, f"stage {stage.stage} cannot run: {cause}", blocks=True)
    return Cause(
        stage.stage,
        f"stage {stage.stage} has no instance: no {stage.kind} {stage.service_name} is available",
        (reason,) if repr(stage.stage) in reason else (),
        blocks=True,
    )


def _unreachable(edge: EdgeAccount) -> Cause:
    waiting, consumer = edge.lanes - edge.lanes_open, edge.edge.partition("->")[2]
    return Cause(
        edge.edge,
        f"cannot connect to stage {consumer} on edge {edge.edge}: its sidecar is unreachable or "
        "has a different routing table",
        (f"{waiting} of {edge.lanes} lanes are not open",),
        blocks=waiting == edge.lanes,
    )


def _unspilled(edge: EdgeAccount) -> Cause:
    consumer = edge.edge.partition("->")[2]
    return Cause(
        edge.edge,
        f"edge {edge.edge} is blocked because it cannot spill to disk: {edge.spill_refused}",
        (f"stage {consumer} processes records more slowly than they arrive",),
        blocks=True,
    )


def _set_aside(edge: EdgeAccount) -> Cause:
    consumer = edge.edge.partition("->")[2]
    first, *others = edge.set_aside
    return Cause(
        consumer,
        f"an instance of stage {consumer} fails far more often than the others: {first}",
        (
            *others,
            "it is ejected until a probe succeeds; the other instances take over its records",
        ),
    )


def _secret(stage: StageStatus) -> Cause | None:
    """Detect a missing secret. A sidecar does not call a service until its `config` is complete."""
    said = stage.total.last_error
    if not said.startswith(WAITS_FOR_SECRET):
        return None
    secret = said.removeprefix("waits for ")
    return Cause(
        stage.stage,
        f"stage {stage.stage} waits for {secret}, which the sidecar of service "
        f"{stage.service_name} does not have",
        ("the sidecar's log says where it looked for the secret", *_held(stage)),
        blocks=True,
    )


def _config(stage: StageStatus) -> Cause | None:
    """Detect a service that rejects its stage's `config`. The last error outlasts the fix."""
    total = stage.total
    problem = total.last_error.partition(WAITS_FOR_CONFIG)[2]
    if not problem or not (total.put_off or total.unread or is_stuck(total)):
        return None
    return Cause(
        stage.stage,
        f"stage {stage.stage} {WAITS_FOR_CONFIG}{problem}",
        (
            f"fix the `config` of the stage, or of service {stage.service_name}, and apply the "
            "manifest; the stage then resumes automatically",
            *_held(stage),
        ),
        blocks=True,
    )


def _tables(stage: StageStatus) -> Cause | None:
    """Detect tables that were in flight when the service was replaced by one that takes records."""
    if stage.total.last_error != WAITS_FOR_TABLES:
        return None
    return Cause(
        stage.stage,
        f"stage {stage.stage} has received tables, which service {stage.service_name} does not "
        "accept",
        (
            "run a version of the service that accepts tables; to replace it with one that takes "
            "single records, first drain the pipeline with `conveyor pause`",
            "if this version does accept tables, its Describe call fails: the sidecar logs that "
            "and retries it, so look for the cause in the service's log",
            *_held(stage),
        ),
        blocks=True,
    )


def _disconnected(stage: StageStatus) -> Cause | None:
    """Detect instances that have lost the connection to their service."""
    total = stage.total
    if not total.deserted:
        return None
    return Cause(
        stage.stage,
        f"stage {stage.stage} waits for service {stage.service_name}, which does not respond",
        (
            f"{total.deserted} of {len(stage.instances)} instances have no connection to the "
            "service",
            *([f"last error: {total.last_error}"] if total.last_error else []),
            *_held(stage),
        ),
        blocks=True,
    )


def _letters(stage: StageStatus) -> Cause | None:
    """Detect dead letters that cannot be stored. They are acknowledged only once on disk."""
    refused = stage.total.letters_refused
    if not refused:
        return None
    said = stage.total.last_error.removeprefix("blocked: ") or "is the disk full?"
    return Cause(
        stage.stage,
        f"stage {stage.stage} is blocked because it cannot store its dead letters: {said}",
        (f"{counted(count(refused), 'record waits', 'records wait')} to be stored", *_held(stage)),
        blocks=True,
    )


def is_stuck(counters: StageCounters) -> bool:
    """Return whether a long stall predates every open call, which means that a call has failed."""
    return counters.stalled_ms >= STUCK_MS and counters.stalled_ms > counters.oldest_call_ms


def _stuck(stage: StageStatus, graph: _Graph) -> Cause | None:
    """Detect calls that keep failing or timing out, with no success in between."""
    total = stage.total
    waits = not (total.calls_open or total.put_off) and (
        graph.is_victim(stage.stage) or restraints(stage)
    )
    if not is_stuck(total) or total.deserted or waits or _policies(stage, Impact.BLOCKS):
        return None
    stalled = sum(one.counters.stalled_ms >= STUCK_MS for one in stage.instances)
    some = 0 < stalled < len(stage.instances)
    where = f" on {stalled} of {len(stage.instances)} instances" if some else ""
    error = f"; last error: {total.last_error}" if total.last_error else ""
    return Cause(
        stage.stage,
        f"stage {stage.stage} is stuck{where}: service {stage.service_name} has not completed a "
        f"record for {age(total.stalled_ms / 1_000)}{error}",
        (
            f"calls in flight: {total.calls_open}; records to retry: {count(total.put_off)}",
            *_held(stage),
        ),
        blocks=not some or _completes_nothing(stage),
    )


def _completes_nothing(stage: StageStatus) -> bool:
    """Return whether no instance has made progress recently, as when all wait for a stuck one."""
    recent = stage.recent
    completed = recent.records_out + recent.filtered + recent.dead_lettered
    return recent.window_ms >= STUCK_MS and not completed


def _retries(stage: StageStatus) -> Cause | None:
    """Detect a service that fails or reports that it is busy."""
    total = stage.total
    if not total.put_off:
        return None
    said = f": {total.last_error}" if total.last_error else ""
    return Cause(
        stage.stage,
        f"service {stage.service_name} of stage {stage.stage} is failing or busy; records are "
        f"being retried{said}",
        (
            f"{counted(count(total.put_off), 'record waits', 'records wait')} for "
            f"{'its' if total.put_off == 1 else 'their'} next attempt",
            *_held(stage),
        ),
    )


def _slow_call(stage: StageStatus) -> Cause | None:
    """Detect a call that has been in flight for a long time."""
    total = stage.total
    if total.oldest_call_ms < SLOW_CALL_MS:
        return None
    since = age(total.oldest_call_ms / 1000)
    return Cause(
        stage.stage,
        f"service {stage.service_name} of stage {stage.stage} is slow: it has not responded to a "
        f"call for {since}",
        (f"{counted(total.calls_open, 'call is', 'calls are')} in flight", *_held(stage)),
    )


def _unread(stage: StageStatus) -> Cause | None:
    """Detect a source that cannot read its partitions."""
    total = stage.total
    if not total.unread:
        return None
    said = f": {total.last_error}" if total.last_error else ""
    return Cause(
        stage.stage,
        f"source {stage.service_name} of stage {stage.stage} cannot read{said}",
        (
            f"{counted(count(total.unread), 'partition')} cannot be read; "
            "the sidecar keeps retrying",
            "if the records at their positions no longer exist, skip them with `conveyor seek`",
        ),
        blocks=True,
    )


def _uncut(stage: StageStatus) -> Cause | None:
    """Detect a source whose tables wait for the routers."""
    if stage.total.cut_wait_ms < CUT_WAIT_MS:
        return None
    return Cause(
        stage.stage,
        f"stage {stage.stage} has waited {age(stage.total.cut_wait_ms / 1_000)} for the routers "
        "to commit the boundaries of its tables",
        (
            "a table is sent only after that commit, so that a replay repeats it exactly",
            "check that the routers have a leader and that the source's sidecar can reach it",
        ),
        blocks=True,
    )


def _busy(stage: StageStatus, graph: _Graph) -> Iterator[Cause]:
    """Detect a stage that causes backpressure or holds old records, with no cause downstream."""
    edges, outgoing = graph.into.get(stage.stage, ()), graph.out_of.get(stage.stage, ())
    is_held_downstream = any(edge.oldest_outstanding_ms >= OLD_MS for edge in outgoing)
    starved = sum(edge.lanes_starved for edge in edges)
    lanes = sum(edge.lanes for edge in edges)
    if starved:
        yield Cause(
            stage.stage,
            f"stage {stage.stage} is the bottleneck: it processes records more slowly than they "
            "arrive",
            (f"{starved} of {lanes} lanes to it wait for credit", *_held(stage)),
        )
    elif stage.kind != "Source" and stage.total.oldest_open_ms >= OLD_MS and not is_held_downstream:
        yield Cause(stage.stage, f"stage {stage.stage} holds records for a long time", _held(stage))


def _held(stage: StageStatus) -> tuple[str, ...]:
    """Describe the records in flight at a stage."""
    total = stage.total
    if not total.open_records:
        return ()
    oldest = age(total.oldest_open_ms / 1000)
    return (
        f"{counted(count(total.open_records), 'record is', 'records are')} in flight there, "
        f"the oldest for {oldest}",
    )


def _flowing(status: PipelineStatusResponse) -> Explanation:
    """Describe a pipeline without a bottleneck, whose sources determine its throughput."""
    sources = [stage for stage in status.stages if stage.kind == "Source"]
    rates = [stage.records_per_second for stage in sources if stage.HasField("records_per_second")]
    names = ", ".join(stage.stage for stage in sources)
    idle = [
        stage.stage
        for stage in sources
        if not any(one.partitions or one.instance.capabilities.push for one in stage.instances)
    ]
    if idle:
        evidence: tuple[str, ...] = (f"{', '.join(idle)} has no partition to read",)
    elif rates:
        evidence = (f"{count(sum(rates))} records per second come from {names}",)
    else:
        evidence = (f"the rate of {names} is not known yet",)
    evidence += tuple(
        _without_output(stage)
        for stage in status.stages
        if stage.recent.filtered >= ALL_RECORDS_MIN and not stage.recent.records_out
    )
    said = f"{status.pipeline} has no bottleneck: its sources set the pace"
    if status.dead_letters_kept:
        said += f", but {stored_dead_letters(status.dead_letters_kept)}"
    return Explanation(said, (*evidence, *_not_delivered(status)))


def _not_delivered(status: PipelineStatusResponse) -> tuple[str, ...]:
    """Describe the records that a pipeline has dead-lettered or dropped so far."""
    since = incomplete_since(status)
    known = f" (counts complete since {since})" if since else ""
    evidence: tuple[str, ...] = ()
    if dropped := sum(stage.total.dropped for stage in status.stages):
        evidence = (f"{counted(count(dropped), 'record was', 'records were')} dropped{known}",)
    if dead := sum(stage.total.dead_lettered for stage in status.stages):
        evidence = (
            *evidence,
            f"{counted(count(dead), 'record was', 'records were')} dead-lettered{known}",
        )
    if status.dead_letters_kept:
        kept = stored_dead_letters(status.dead_letters_kept)
        evidence = (*evidence, f"{kept}; `{dead_letters_command(status.pipeline)}` shows them")
    return evidence


def _without_output(stage: StageStatus) -> str:
    recent = stage.recent
    records = f"{count(recent.filtered)} records of the last {age(recent.window_ms / 1_000)}"
    if stage.total.consumed:
        return f"stage {stage.stage} keeps state, and has emitted no result for the {records}"
    return f"stage {stage.stage} filtered out all {records}"
