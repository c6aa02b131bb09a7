"""Accepts or rejects incoming lanes, and dispatches their messages to instances.

A lane is accepted if this sidecar runs the consumer instance under exactly the term that the
producer expects, and the same version of the pipeline. Otherwise one side has an older table, and
the producer retries. An existing lane is resumed under any version, because a side that had to
restart for a new version has already closed it. A producer whose term is older than the one known
here has been replaced and is fenced, whatever it still has to send. Lanes from another cluster are
always rejected: its sidecars may have a pipeline of the same name and an outdated address that now
belongs to this sidecar.
"""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.context import LOCAL, EngineContext
from conveyor_sidecar.core.effects import CloseLink
from conveyor_sidecar.core.lanes.lane import LaneConsumer, LaneName
from conveyor_sidecar.core.lanes.mark_barrier import Barrier
from conveyor_sidecar.core.messages import (
    End,
    Fenced,
    Hello,
    HelloAck,
    LaneAccept,
    LaneCommitMark,
    LaneOpen,
    LaneStatus,
    MarkBarrier,
    NackTaken,
    StableMark,
)
from conveyor_sidecar.core.stage.runner import Runner
from conveyor_sidecar.core.table import InstanceKey, Table


class LaneAcceptor:
    """All links on which this sidecar is the consumer.

    Args:
        context: The engine's context.
        runners: The engine's transform and sink instances.
    """

    def __init__(self, context: EngineContext, runners: Mapping[InstanceKey, Runner]) -> None:
        self.table = Table(revision=-1)
        self._context = context
        self._runners = runners
        self._links: dict[str, dict[int, tuple[LaneConsumer, Runner]]] = {}

    def on_hello(self, link: str, hello: Hello) -> None:
        """Respond to each lane that a producer opens or resumes."""
        lanes = self._links.setdefault(link, {})
        answers: list[LaneAccept] = []
        stranger = self._is_stranger(hello)
        for opening in hello.lanes:
            if stranger:
                answers.append(LaneAccept(opening.lane, LaneStatus.NOT_MINE))
                continue
            lane, runner, answer = self._open(opening, hello.boot_id, link)
            answers.append(answer)
            if lane is not None and runner is not None:
                lanes[opening.lane] = (lane, runner)
            elif (refused := lanes.pop(opening.lane, None)) is not None:
                self._unheard(link, opening.lane, *refused)
        bundle = self._context.bundle(link)
        if bundle.hello_ack is None:
            options = self._context.options
            bundle.hello_ack = HelloAck(options.sidecar_id, options.boot_id, [])
        bundle.hello_ack.lanes += answers

    def on_data(self, link: str, frame: Frame) -> None:
        """Dispatch a frame, fencing an outdated producer and closing the link on a gap."""
        lane, runner = self._links.get(link, {}).get(frame.lane, (None, None))
        if lane is None or runner is None:
            return
        present = max(lane.producer_term, lane.newer_term)
        if frame.producer_term < present:
            self._context.bundle(link).fenced.append(Fenced(frame.lane, present))
            return
        if lane.closed or self._runners.get(runner.key) is not runner:
            return
        if frame.sequence > lane.next_sequence:
            self._context.note(
                "a frame is missing on a lane; reconnecting to resume it",
                pipeline=lane.name.pipeline,
                edge=lane.name.edge,
                wanted=lane.next_sequence,
                got=frame.sequence,
            )
            self._close(link)
            return
        runner.receive(lane, frame)

    def taker(self, link: str, frame: Frame) -> Runner | None:
        """Return the instance for a frame that is the next on a valid lane, or else None."""
        lane, runner = self._links.get(link, {}).get(frame.lane, (None, None))
        if (
            lane is None
            or runner is None
            or frame.sequence != lane.next_sequence
            or frame.producer_term < max(lane.producer_term, lane.newer_term)
            or lane.closed
            or self._runners.get(runner.key) is not runner
        ):
            return None
        return runner

    def on_stable(self, link: str, mark: StableMark) -> None:
        """Pass a stable mark to the instances that have a lane on this link."""
        runners = {runner.key: runner for _, runner in self._links.get(link, {}).values()}
        for key, runner in runners.items():
            if key.pipeline == mark.origin.pipeline and self._runners.get(key) is runner:
                runner.raise_stable(mark.origin, mark.below)

    def on_commit_mark(self, link: str, said: LaneCommitMark) -> None:
        """Pass a commit mark to the lane's instance."""
        _, runner = self._links.get(link, {}).get(said.lane, (None, None))
        if runner is not None and self._runners.get(runner.key) is runner:
            runner.take_commit_mark(said.mark)

    def on_barrier(self, link: str, said: MarkBarrier) -> None:
        """Send a barrier back once the marks before it are stored."""
        lane, runner = self._links.get(link, {}).get(said.lane, (None, None))
        if lane is None or runner is None or self._runners.get(runner.key) is not runner:
            return

        def passed() -> None:
            if lane.link is not None:
                self._context.bundle(lane.link).barriers_passed.append(said)

        barrier = Barrier(passed)
        runner.send_barrier(barrier)
        barrier.release()

    def lane(self, link: str, number: int) -> LaneConsumer | None:
        """Return a lane on a link, if its producer has not been replaced."""
        lane, runner = self._links.get(link, {}).get(number, (None, None))
        if lane is None or runner is None or self._runners.get(runner.key) is not runner:
            return None
        return None if lane.closed else lane

    def on_taken(self, link: str, taken: NackTaken) -> None:
        """Handle a producer's confirmation of a nack."""
        lane, runner = self._links.get(link, {}).get(taken.lane, (None, None))
        if lane is not None and runner is not None:
            runner.nacks.taken(lane, taken)

    def on_end(self, link: str, end: End) -> None:
        """Close a lane that its producer has ended."""
        lane, runner = self._links.get(link, {}).pop(end.lane, (None, None))
        if lane is not None and runner is not None:
            runner.incoming_lanes.end(lane)

    def on_down(self, link: str) -> None:
        """Handle a broken link. Its lanes stay until their producer returns or is replaced.

        Links are not ordered relative to each other, so the hello of a broken link may be handled
        after that of its successor. Frames are therefore accepted from every link that has the
        lane, and their sequences preserve the order. When a link breaks, the lane's responses move
        to another link that has it.

        A producer that is missing from the table is not waited for; see `IncomingLanes.update`.
        """
        for number, (lane, runner) in self._links.pop(link, {}).items():
            self._unheard(link, number, lane, runner)

    def _unheard(self, link: str, number: int, lane: LaneConsumer, runner: Runner) -> None:
        """Detach a lane from a link, switching to another link if there is one."""
        if lane.link != link:
            return
        others = (
            other
            for other, lanes in self._links.items()
            if number in lanes and lanes[number][0] is lane
        )
        lane.link = next(others, None)
        if lane.link is None:
            pipeline = self.table.pipelines.get(lane.name.pipeline)
            if pipeline is not None:
                runner.incoming_lanes.update(pipeline)
        else:
            # A late hello had displaced the producer's current link, so resend everything.
            runner.incoming_lanes.answer_again(lane)

    def _close(self, link: str) -> None:
        self.on_down(link)
        if link != LOCAL:
            self._context.drop_bundle(link)
            self._context.emit(CloseLink(link, "a frame is missing"))

    def _is_stranger(self, hello: Hello) -> bool:
        own = self._context.options.cluster_id
        if hello.cluster_id in ("", own) or not own:
            return False
        self._context.note(
            "rejected lanes from a sidecar of another cluster",
            sidecar=hello.sidecar,
            cluster=hello.cluster_id,
        )
        return True

    def _open(
        self, opening: LaneOpen, boot_id: str, link: str
    ) -> tuple[LaneConsumer | None, Runner | None, LaneAccept]:
        not_mine = LaneAccept(opening.lane, LaneStatus.NOT_MINE, table_revision=self.table.revision)
        pipeline = self.table.pipelines.get(opening.pipeline)
        key = InstanceKey(opening.pipeline, opening.consumer.stage, opening.consumer.index)
        runner = self._runners.get(key)
        if (
            pipeline is None
            or runner is None
            or runner.term != opening.consumer.term
            or (
                pipeline.version != opening.pipeline_version
                and not runner.incoming_lanes.has(opening, boot_id)
            )
        ):
            return None, None, not_mine
        known = [
            instance.term
            for instance in pipeline.instances_of(opening.producer.stage)
            if instance.index == opening.producer.index
        ]
        if known and known[0] > opening.producer.term:
            fenced = LaneAccept(opening.lane, LaneStatus.FENCED, newer_term=known[0])
            return None, None, fenced
        producer = InstanceKey(opening.pipeline, opening.producer.stage, opening.producer.index)
        name = LaneName(opening.pipeline, pipeline.version, opening.edge, producer, key)
        lane, answer = runner.incoming_lanes.open(opening, name, boot_id, link)
        return lane, runner, answer
