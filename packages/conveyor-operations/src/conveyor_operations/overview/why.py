"""Why a pipeline is slow or stuck: rules over its status, from the sinks to the sources.

What for. When a sink stops, everything before it stops, too: queues fill, credit dries up, the
source reads no more. A table of counters then shows trouble everywhere. But a stage that waits for
the next one is a victim; the culprit is the stage nearest to the sinks that has a reason of its
own. So the walk begins at the sinks, and a stage whose consumers take nothing more is not asked.

The rules are pure: a status goes in, findings come out. Each rule looks at one stage or one edge
and names what it saw with its figures. What *blocks* (no service, dead letters that cannot be
stored, a consumer that cannot be reached) comes before what merely *slows* (records that are tried
again, calls that take long, a stage that is busy), wherever the two stand. A silent sidecar comes
before both, because the figures of its stages are stale.
"""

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
from conveyor_operations.overview.figures import age, count, dead_letters_command
from conveyor_operations.overview.silence import silence_sentence, unknown_stages
from conveyor_operations.overview.watermarks import holder

SLOW_CALL_MS = 1_000
"""A call to a service that takes longer is worth a word."""
OLD_MS = 10_000
"""A record that has not ended after it is."""
STUCK_MS = 10_000
"""A stage is stuck when its calls have failed for so long without one record succeeding."""
ALL_RECORDS_MIN = 5
"""Fewer dead letters in a row do not show that every record fails."""
WAITS_FOR_SECRET = ("waits for ${env:", "waits for ${file:")
"""How a sidecar says that it does not know a secret."""
LEAVES_OUT = " leaves out "
"""How routers say that a stage runs without instances that have another database."""


@dataclass(frozen=True, slots=True)
class Cause:
    """One reason.

    Attributes:
        place: The stage or edge.
        sentence: What is wrong there.
        evidence: The figures that say so.
        blocks: Nothing passes there, or some records never will.
        unknown: There is no current report from there.
    """

    place: str
    sentence: str
    evidence: tuple[str, ...] = ()
    blocks: bool = False
    unknown: bool = False


@dataclass(frozen=True, slots=True)
class Explanation:
    """The answer: one sentence, its evidence, and what else was seen.

    Attributes:
        sentence: The answer.
        evidence: The figures that say so.
        others: Further reasons.
        culprit: The stage or edge that is the reason, or `routers`; empty: there is none.
        blocks: Nothing passes there, or some records never will.
        unknown: The answer is that a sidecar has no current report.
    """

    sentence: str
    evidence: tuple[str, ...] = ()
    others: tuple[Cause, ...] = ()
    culprit: str = ""
    blocks: bool = False
    unknown: bool = False


@dataclass(frozen=True, slots=True)
class _Graph:
    """The lanes by the stages that they join, and the stages that nobody runs."""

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
        """Whether a stage waits for others: they give it no credit, do not answer, or are away."""
        return any(
            edge.lanes_starved
            or edge.lanes_open < edge.lanes
            or edge.edge.partition("->")[2] in self.vacant
            for edge in self.out_of.get(stage, ())
        )


def explain(status: PipelineStatusResponse) -> Explanation:
    """Say in one sentence why a pipeline is slow or stuck, or that it is neither."""
    found = _resting(status) if status.summary.paused_for else _explain_records(status)
    return replace(
        found,
        evidence=(*found.evidence, *map(last_stored, status.checkpoints)),
        others=(*found.others, *_unreachable_letters(status), *checkpoint_findings(status)),
    )


def _unreachable_letters(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Silent sidecars that run no stage, and only hold dead letters."""
    for silent in status.silent_sidecars:
        if not silent.stages:
            yield Cause("dead letters", silence_sentence(silent), unknown=True)


def checkpoint_findings(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Yield what is wrong with a pipeline's checkpoints. None of it holds records back."""
    for one in status.checkpoints:
        if one.failure:
            yield Cause(
                "checkpoints",
                f"no checkpoint is stored in {one.place}, and records do not wait for it: "
                f"{one.failure}",
            )
        elif one.slow:
            yield Cause(
                "checkpoints", f"{one.place} is slow: checkpoints wait for it, and records do not"
            )
        elif is_overdue(one):
            yield Cause(
                "checkpoints",
                f"a checkpoint is overdue in {one.place}: one was taken every "
                f"{age(one.every_ms / 1_000)}",
            )


def _resting(status: PipelineStatusResponse) -> Explanation:
    """A pipeline that is paused for a checkpoint, and who has not come to rest."""
    said = f"{status.pipeline} {pause_words(status.summary)}"
    after = "it goes on by itself, within a minute if the command that takes it was killed"
    if status.summary.phase == "Stopped":
        return Explanation(said, (after,))
    busy = [stage for stage in reversed(status.stages) if stage.total.open_records]
    held = tuple(f"stage {stage.stage}: {line}" for stage in busy for line in _held(stage))
    if not busy:
        waits = "its positions to be committed" if uncommitted(status) else "word from its sidecars"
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
    """Return all findings, the worst first; the order of the walk is kept within each rank."""
    found = [*_silences(status), *_findings(status), *loss_findings(status)]
    return sorted(found, key=lambda finding: (not finding.unknown, not finding.blocks))


def _silences(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Sidecars that run stages and have no current report."""
    for silent in status.silent_sidecars:
        if silent.stages:
            check = "check that its process runs and can reach the routers: `conveyor get sidecars`"
            wait = "its next heartbeat is due within seconds"
            advice = check if silent.HasField("silent_ms") else wait
            yield Cause(silent.stages[0], silence_sentence(silent), (advice,), unknown=True)


def loss_findings(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Yield the stages that have dead-lettered or dropped records in about the last minute."""
    for stage in reversed(status.stages):
        recent = stage.recent
        window = f"in the last {age(max(1, recent.window_ms / 1_000))}"
        received = f"it received {count(recent.records_in)} records in that time"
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
                (received, "the stage downstream does not keep up; dropped records are lost"),
            )


def stuck_findings(status: PipelineStatusResponse) -> Iterator[Cause]:
    """Yield the stages whose calls keep failing or timing out."""
    graph, unknown = _Graph.of(status), unknown_stages(status)
    for stage in status.stages:
        if stage.stage not in unknown and (finding := _stuck(stage, graph)) is not None:
            yield _with_backlog(finding, graph)


def explain_outage(view: ClusterView) -> Explanation:
    """Say what it means for every pipeline that the routers cannot agree on anything now."""
    answering = sum(member.answer is not None for member in view.members)
    tables = told_tables(view).values()
    ages = [view.taken_at - table.at.ToNanoseconds() / 1e9 for table in tables]
    evidence = [f"{answering} of {len(view.members)} routers answer"]
    if ages:
        evidence.append(f"{len(ages)} sidecars go on, the oldest table is {age(max(ages))} old")
    waiting = sum(uncommitted(status) for status in view.pipelines)
    if waiting:
        evidence.append(f"{count(waiting)} records have ended and wait for their positions")
    if view.unable_to_write or view.suspects:
        evidence.append(view.remedy)
    return Explanation(
        f"{view.hindrance}: records go on moving, but positions wait to be committed, and nobody "
        "takes the place of a sidecar that fails",
        tuple(evidence),
        culprit="routers",
        blocks=True,
    )


def with_disks(found: Explanation, view: ClusterView) -> Explanation:
    """Add what routers suffer from that cannot write: the answer itself if too few can."""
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
    """What the rules find, sinks first."""
    graph, unknown = _Graph.of(status), unknown_stages(status)
    for stage in reversed(status.stages):
        if stage.stage in graph.vacant:
            yield _with_backlog(_vacant(stage, status.summary.reason), graph)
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
            f"edge {span.edge} does not deliver what is sent on it: {span.reason}",
            (f"{count(span.missing)} records missing, {count(span.surplus)} too many; sent again",),
        )


def _own(stage: StageStatus, graph: _Graph) -> list[Cause]:
    """What is wrong with a stage itself, the worst first."""
    if (secret := _secret(stage)) is not None:
        return [secret]
    stuck = _stuck(stage, graph)
    symptoms = [stuck] if stuck is not None else [_retries(stage), _slow_call(stage)]
    found = [_deserted(stage), _unread(stage), _letters(stage), *symptoms]
    own = [finding for finding in found if finding is not None]
    if own or graph.is_victim(stage.stage):
        return own
    return list(_busy(stage, graph))


def _with_backlog(finding: Cause, graph: _Graph) -> Cause:
    """Add what waits on the edges into the stage of a finding."""
    edges = graph.into.get(finding.place, ())
    backlogs = [backlog_sentence(edge) for edge in edges if edge.outstanding]
    return replace(finding, evidence=(*finding.evidence, *backlogs))


def backlog_sentence(edge: EdgeAccount) -> str:
    """Say how many records of an edge are not acknowledged, and for how long."""
    return (
        f"{count(edge.outstanding)} records are outstanding on edge {edge.edge}, the oldest for "
        f"{age(edge.oldest_outstanding_ms / 1_000)}"
    )


def _vacant(stage: StageStatus, reason: str) -> Cause:
    return Cause(
        stage.stage,
        f"stage {stage.stage} has no instance: no {stage.kind} {stage.service_name} can be used",
        (reason,) if repr(stage.stage) in reason else (),
        blocks=True,
    )


def _unreachable(edge: EdgeAccount) -> Cause:
    waiting, consumer = edge.lanes - edge.lanes_open, edge.edge.partition("->")[2]
    return Cause(
        edge.edge,
        f"stage {consumer} does not take the lanes of edge {edge.edge}: its sidecar cannot be "
        "reached, or has another table",
        (f"{waiting} of {edge.lanes} lanes are not open",),
        blocks=waiting == edge.lanes,
    )


def _unspilled(edge: EdgeAccount) -> Cause:
    consumer = edge.edge.partition("->")[2]
    return Cause(
        edge.edge,
        f"edge {edge.edge} cannot spill and drops nothing, so it blocks: {edge.spill_refused}",
        (f"stage {consumer} takes records more slowly than they come",),
        blocks=True,
    )


def _set_aside(edge: EdgeAccount) -> Cause:
    consumer = edge.edge.partition("->")[2]
    first, *others = edge.set_aside
    return Cause(
        consumer,
        f"an instance of stage {consumer} fails far more than the others: {first}",
        (
            *others,
            "it is ejected until a probe succeeds; the other instances take over its records",
        ),
    )


def _secret(stage: StageStatus) -> Cause | None:
    """No service is called while its sidecar lacks a secret of its `config`."""
    said = stage.total.last_error
    if not said.startswith(WAITS_FOR_SECRET):
        return None
    secret = said.removeprefix("waits for ")
    return Cause(
        stage.stage,
        f"stage {stage.stage} waits for {secret}, which the sidecar beside {stage.service_name} "
        "does not have",
        ("the sidecar's log says what it looked for, and where", *_held(stage)),
        blocks=True,
    )


def _deserted(stage: StageStatus) -> Cause | None:
    """A service that went away leaves records behind."""
    total = stage.total
    if not total.deserted:
        return None
    return Cause(
        stage.stage,
        f"stage {stage.stage} waits for its service {stage.service_name}, which does not answer",
        (
            f"{total.deserted} of {len(stage.instances)} instances are without it",
            *([f"last error: {total.last_error}"] if total.last_error else []),
            *_held(stage),
        ),
        blocks=True,
    )


def _letters(stage: StageStatus) -> Cause | None:
    """Records may only end as dead letters once these are on disk."""
    refused = stage.total.letters_refused
    if not refused:
        return None
    said = stage.total.last_error.removeprefix("blocked: ") or "is the disk full?"
    return Cause(
        stage.stage,
        f"stage {stage.stage} cannot store its dead letters, and drops nothing: {said}",
        (f"{count(refused)} records wait to be stored", *_held(stage)),
        blocks=True,
    )


def is_stuck(counters: StageCounters) -> bool:
    """Whether a stall is long, and older than every open call: so an earlier call has failed."""
    return counters.stalled_ms >= STUCK_MS and counters.stalled_ms > counters.oldest_call_ms


def _stuck(stage: StageStatus, graph: _Graph) -> Cause | None:
    """Calls fail or time out, and no record succeeds in between."""
    total = stage.total
    waits = not (total.calls_open or total.put_off) and graph.is_victim(stage.stage)
    if not is_stuck(total) or total.deserted or waits:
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
    """Whether no instance has made progress lately, as when the others wait for a stuck one."""
    recent = stage.recent
    completed = recent.records_out + recent.filtered + recent.dead_lettered
    return recent.window_ms >= STUCK_MS and not completed


def _retries(stage: StageStatus) -> Cause | None:
    """The service refuses records, or is busy."""
    total = stage.total
    if not total.put_off:
        return None
    said = f": {total.last_error}" if total.last_error else ""
    return Cause(
        stage.stage,
        f"service {stage.service_name} of stage {stage.stage} fails or is busy; records are tried "
        f"again{said}",
        (f"{count(total.put_off)} records wait for their next attempt", *_held(stage)),
    )


def _slow_call(stage: StageStatus) -> Cause | None:
    """The service takes long."""
    total = stage.total
    if total.oldest_call_ms < SLOW_CALL_MS:
        return None
    since = age(total.oldest_call_ms / 1000)
    return Cause(
        stage.stage,
        f"service {stage.service_name} of stage {stage.stage} is slow: it has not answered a call "
        f"for {since}",
        (f"{total.calls_open} calls are under way", *_held(stage)),
    )


def _unread(stage: StageStatus) -> Cause | None:
    """A source cannot read what it should."""
    total = stage.total
    if not total.unread:
        return None
    said = f": {total.last_error}" if total.last_error else ""
    return Cause(
        stage.stage,
        f"source {stage.service_name} of stage {stage.stage} cannot read{said}",
        (
            f"{count(total.unread)} partitions are not read; they are asked for again and again",
            "where the records at their positions are gone, `conveyor seek` reads on elsewhere",
        ),
        blocks=True,
    )


def _busy(stage: StageStatus, graph: _Graph) -> Iterator[Cause]:
    """A stage that takes no more, or holds records for long, and can blame nobody."""
    edges, outgoing = graph.into.get(stage.stage, ()), graph.out_of.get(stage.stage, ())
    is_held_downstream = any(edge.oldest_outstanding_ms >= OLD_MS for edge in outgoing)
    starved = sum(edge.lanes_starved for edge in edges)
    lanes = sum(edge.lanes for edge in edges)
    if starved:
        yield Cause(
            stage.stage,
            f"stage {stage.stage} is the slowest: it takes records more slowly than they come",
            (f"{starved} of {lanes} lanes to it wait for credit", *_held(stage)),
        )
    elif stage.kind != "Source" and stage.total.oldest_open_ms >= OLD_MS and not is_held_downstream:
        yield Cause(stage.stage, f"stage {stage.stage} holds records for long", _held(stage))


def _held(stage: StageStatus) -> tuple[str, ...]:
    """What a stage has in its hands."""
    total = stage.total
    if not total.open_records:
        return ()
    oldest = age(total.oldest_open_ms / 1000)
    return (f"{count(total.open_records)} records are open there, the oldest for {oldest}",)


def _flowing(status: PipelineStatusResponse) -> Explanation:
    """Nothing holds the pipeline back: its sources set the pace."""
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
        evidence = (f"{count(sum(rates))} records a second come from {names}",)
    else:
        evidence = (f"no rate of {names} is known yet",)
    evidence += tuple(
        f"stage {stage.stage} filtered out all {count(stage.recent.filtered)} records of the last "
        f"{age(stage.recent.window_ms / 1_000)}"
        for stage in status.stages
        if stage.recent.filtered >= ALL_RECORDS_MIN and not stage.recent.records_out
    )
    said = f"nothing holds {status.pipeline} back: its sources set the pace"
    if status.dead_letters_kept:
        said += f", but {count(status.dead_letters_kept)} dead letters are kept"
    return Explanation(said, (*evidence, *_not_delivered(status)))


def _not_delivered(status: PipelineStatusResponse) -> tuple[str, ...]:
    """The records that a pipeline has dead-lettered or dropped so far."""
    since = incomplete_since(status)
    known = f" (counts complete since {since})" if since else ""
    evidence: tuple[str, ...] = ()
    if dropped := sum(stage.total.dropped for stage in status.stages):
        evidence = (f"{count(dropped)} records were dropped{known}",)
    if dead := sum(stage.total.dead_lettered for stage in status.stages):
        evidence = (*evidence, f"{count(dead)} records became dead letters{known}")
    if status.dead_letters_kept:
        kept = f"{count(status.dead_letters_kept)} dead letters are kept"
        evidence = (*evidence, f"{kept}; `{dead_letters_command(status.pipeline)}` shows them")
    return evidence
