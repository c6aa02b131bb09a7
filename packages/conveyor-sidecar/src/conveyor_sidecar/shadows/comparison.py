"""Sends one stage's copies to its shadow in the background, and keeps the results."""

from __future__ import annotations

import asyncio
import logging
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from typing import NamedTuple

from conveyor_grpc.errors import BusyError, ControlError, NotFoundError
from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport
from conveyor_sdk.wire.record_pb2 import Call
from conveyor_sdk.wire.transform_pb2 import TransformResponse
from conveyor_sidecar.core.shadow_queue import Copy, Result, ShadowQueue
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.shadows.directory import Directory
from conveyor_sidecar.shadows.mismatch_log import MismatchLog
from conveyor_sidecar.shadows.outcomes import Expectation, StableCall

logger = logging.getLogger(__name__)

TIMEOUTS_PER_COPY = 2
_POLL_S = 0.05
_STEP_RECORDS = 100
"""How many records are compared before the real path gets the event loop again."""
_CALL_CPU_MS, _CPU_MS_PER_BYTE = 0.5, 5e-6
"""Estimates for the work that gRPC does outside the measured sections."""
_ERROR_CHARACTERS_MAX = 300


class Environment(NamedTuple):
    """What all comparisons of a sidecar share."""

    directory: Directory
    send: Callable[[wire.ShadowInstance, wire.CallShadowRequest], Awaitable[TransformResponse]]
    is_busy: Callable[[], bool]
    tasks: OwnedTasks


class Comparison:
    """One stage's comparison at one sidecar.

    Attributes:
        header: The fields that all calls of the stage share.
    """

    def __init__(self, pipeline: str, stage: str, name: str, environment: Environment) -> None:
        self.pipeline, self.stage, self.name = pipeline, stage, name
        self.header = Call()
        self.queue: ShadowQueue[StableCall] = ShadowQueue(1.0)
        self._environment = environment
        self._log = MismatchLog()
        self._run = uuid.uuid4().hex
        self._last_error = ""
        self._is_failing = self._is_sending = False
        self._call_ended = asyncio.Event()

    def offer(self, stable: StableCall) -> None:
        """Queue a reference to a completed call. This is all that the real path pays for."""
        call, result, indexes = stable
        chosen = self.queue.sample(len(indexes))
        sampled = indexes[chosen.start : chosen.stop]
        rows = call.frame.rows_at(sampled)
        self.queue.counts[Result.NOT_SAMPLED] += call.frame.rows_at(indexes) - rows
        if not sampled:
            return
        size = call.frame.size + (0 if result.outputs is None else len(result.outputs.body))
        size += sum([len(one.reason) + len(one.detail) for one in result.failures])
        self.queue.offer(Copy(StableCall(call, result, sampled), rows, size, _now_ms()))
        if not self._is_sending:
            self._is_sending = True
            self._environment.tasks.start(self._send_waiting(), f"shadow of {self.stage}")

    def read(self, after: int | None) -> wire.ReadComparisonResponse:
        """Return the counts, and the mismatches after a number if one is given."""
        counts = {result.value: count for result, count in self.queue.counts.items()}
        return wire.ReadComparisonResponse(
            run=self._run,
            counts={**counts, "in_flight": self.queue.rows},
            latest=self._log.latest,
            mismatches=() if after is None else self._log.page(after),
            last_error=self._last_error,
        )

    def report(self) -> PolicyReport:
        """Describe the comparison for status output and metrics."""
        state, message = "comparing", "copies of its records go to a shadow"
        if self._is_failing:
            state, message = "failing", f"calls to the shadow fail: {self._last_error}"
        elif self._log.latest:
            state, message = "mismatched", "some of the shadow's outputs are not identical"
        healthy = state == "comparing"
        return PolicyReport(
            policy="shadow",
            state=state,
            message=message,
            impact=Impact.NONE if healthy else Impact.WARNING,
            remedy="" if healthy else f"run `conveyor compare {self.pipeline}/{self.stage}`",
            counters={f"{result}_records": count for result, count in self.queue.counts.items()},
        )

    async def _send_waiting(self) -> None:
        directory, _, is_busy, tasks = self._environment
        try:
            while True:
                found = await directory.get(self.pipeline, self.stage, self.name)
                instances = {one.service_id: one for one in found.instances}
                limits = {name: one.concurrency_max for name, one in instances.items()}
                while copy := self.queue.take(limits, _now_ms(), busy=is_busy()):
                    tasks.start(self._send(copy, instances[copy.instance]), "call to a shadow")
                if not self.queue.has_waiting:
                    return
                self._call_ended.clear()
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._call_ended.wait(), _POLL_S)
        finally:
            self._is_sending = False

    async def _send(self, copy: Copy[StableCall], instance: wire.ShadowInstance) -> None:
        timeout_s = TIMEOUTS_PER_COPY * copy.content.call.timeout_ms / 1000
        sampled = len(copy.content.indexes) / copy.content.call.frame.count
        self.queue.charge(_CALL_CPU_MS + _CPU_MS_PER_BYTE * copy.size * sampled)
        try:
            with self._charged():
                expected = Expectation(copy.content)
                request = self._request(copy, expected)
            async with asyncio.timeout(timeout_s):
                response = await self._environment.send(instance, request)
            await self._compare(copy, expected, response)
        except TimeoutError:
            self._fail(copy, f"no response within {timeout_s:g} s")
        except BusyError:
            self.queue.fail(copy, Result.OVERLOADED, _now_ms())
        except NotFoundError:
            self.queue.fail(copy, Result.NO_INSTANCE, _now_ms())
        except ControlError as error:
            self._fail(copy, error.message)
        except asyncio.CancelledError:  # gRPC also raises this when a channel is closed.
            self._fail(copy, "the connection was closed")
            raise
        except Exception as error:
            logger.exception("cannot compare records of %s/%s", self.pipeline, self.stage)
            self._fail(copy, repr(error))
        finally:
            self._call_ended.set()

    def _request(self, copy: Copy[StableCall], expected: Expectation) -> wire.CallShadowRequest:
        call, header = copy.content.call, expected.copies.call
        header.CopyFrom(self.header)
        header.assignment_term, header.attempt = call.term, call.attempt
        header.timeout.FromMilliseconds(call.timeout_ms)
        if call.watermark_us is not None:
            header.watermark.FromMicroseconds(call.watermark_us)
        return wire.CallShadowRequest(
            pipeline=self.pipeline,
            stage=self.stage,
            comparison=self.name,
            service_id=copy.instance,
            copies=expected.copies,
        )

    async def _compare(
        self, copy: Copy[StableCall], expected: Expectation, response: TransformResponse
    ) -> None:
        checks, mismatches, rows = expected.check(response), [], 0
        while True:
            with self._charged():
                step = list(islice(checks, _STEP_RECORDS))
                for mismatch in filter(None, step):
                    mismatches.append(mismatch.SerializeToString())
                    rows += mismatch.rows or 1
            if len(step) < _STEP_RECORDS:
                break
            await asyncio.sleep(0)
        # The log and the counts change together, because readers compare the two.
        for data in mismatches:
            self._log.add(data)
        self.queue.finish(copy, {Result.MISMATCHED: rows, Result.IDENTICAL: expected.rows - rows})
        self._is_failing = False

    def _fail(self, copy: Copy[StableCall], reason: str) -> None:
        self._is_failing = True
        self._last_error = f"{copy.instance}: {reason}"[:_ERROR_CHARACTERS_MAX]
        self.queue.fail(copy, Result.FAILED, _now_ms())

    @contextmanager
    def _charged(self) -> Iterator[None]:
        began_s = time.thread_time()
        yield
        self.queue.charge((time.thread_time() - began_s) * 1000)


def _now_ms() -> int:
    return int(asyncio.get_running_loop().time() * 1000)
