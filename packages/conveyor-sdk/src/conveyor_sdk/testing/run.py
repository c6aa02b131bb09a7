"""One test run: schedules the records, the ticks and the end of input."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack
from time import time_ns

from conveyor_sdk._runtime.sources.loop_share import pauses
from conveyor_sdk._runtime.workers import Workers
from conveyor_sdk.carrier import Frame, Origin, from_records
from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.end_of_input import end_of_input
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.handlers.transactional.database_service import flush_databases
from conveyor_sdk.testing.results import PIPELINE, PipelineRun
from conveyor_sdk.testing.scenario import Scenario
from conveyor_sdk.testing.source_reader import SourceReader
from conveyor_sdk.testing.stages import Stages
from conveyor_sdk.testing.temporary_states import temporary_states
from conveyor_sdk.testing.topology import Stage
from conveyor_sdk.testing.virtual_time import VirtualTime, tick_at


class Run:
    """Plays the role of all sidecars, one batch at a time."""

    def __init__(self, stages: Sequence[Stage], scenario: Scenario) -> None:
        sinks = [one.name for one in stages if one.name and not one.edges]
        sources = [one for one in stages if isinstance(one.service, Source)]
        self._result = result = PipelineRun(
            seed=scenario.seed, written_to={one: [] for one in sinks}
        )
        self._scenario = scenario
        self._topology = stages
        self._clock = next((one for one in stages if one.tick_us), None)
        self._services = list(dict.fromkeys(one.service for one in stages if one.service))
        self._workers = workers = Workers(self._services)
        self._readers = [
            SourceReader(one, scenario, workers, result, f"{one.name}/" if len(sources) > 1 else "")
            for one in sources
        ]
        self._time = VirtualTime(stages, self._readers, scenario)
        self._stages = Stages(stages, scenario, workers, self._time, result)
        self._chance = scenario.chance("batches")

    async def to_end(self) -> PipelineRun:
        """Run to completion and return the result."""
        async with AsyncExitStack() as afterwards:
            afterwards.callback(pauses.reset, pauses.set(False))
            afterwards.enter_context(temporary_states(self._services))
            afterwards.callback(flush_databases, self._services)
            afterwards.callback(self._workers.close)
            for reader in self._readers:
                afterwards.push_async_callback(reader.close)
            for stage in self._topology:
                service = stage.service
                if isinstance(service, CalledService) and (await service.describe()).hears_of_end:
                    self._stages.ends[stage] = None
            while await self._step():
                pass
            if self._scenario.records is None:
                await self._end()
        return self._result

    async def _step(self) -> bool:
        """Deliver the next batch or tick. Return False if there is none."""
        waiting = {}
        for reader in self._readers:
            if (arrival := await reader.next_arrival()) is not None:
                waiting[reader] = arrival
        first = min(waiting.values(), default=None)
        self._time.advance()
        tick = self._time.next_tick(first)
        if tick is not None and (first is None or tick <= first):
            assert self._clock is not None
            await self._until_ended(tick_at(tick, self._clock), self._clock)
            self._time.ticked(tick)
        elif waiting:
            reader = min(waiting, key=waiting.__getitem__)
            await self._batch(reader, None if tick is None else tick - 1)
        return tick is not None or first is not None

    async def _batch(self, reader: SourceReader, until: int | None) -> None:
        """Deliver a source's next records, rebatching after crashes until all are acknowledged.

        The watermark does not advance meanwhile, as during redelivery in a cluster.
        """
        lost: set[int] = set()
        while True:
            most = self._scenario.batch
            count = most if self._scenario.seed is None else self._chance.randint(1, most)
            arrivals = await reader.take(count, until)
            if await self._stages.carry(reader.frame_of(arrivals), reader.stage):
                await reader.ended(arrivals)
                lost -= {one.number for one in arrivals}
            else:
                reader.put_back(arrivals)
                lost |= {one.number for one in arrivals}
            if not lost:
                return

    async def _end(self) -> None:
        """Send the end of input to each stage with `at_end`, until it emits nothing more."""
        stages = self._stages
        for stage in self._topology:
            if stage not in stages.ends or self._clock in stage.upstream:  # A clock never ends.
                continue
            body = end_of_input(self._time.watermarks.get(stage))
            # A new term, because the state may have seen the end of input in an earlier run.
            origin = Origin(PIPELINE, stage.name, "0", term=time_ns())
            number, stages.gave, stages.ending = 0, True, stage
            while stages.gave:
                stages.gave = False
                frame = from_records(body, write_u32([len(body)]), origin, [number])
                await self._until_ended(frame, stage)
                number += 1
            del stages.ends[stage]

    async def _until_ended(self, frame: Frame, stage: Stage) -> None:
        while not await self._stages.carry(frame, stage):
            pass
