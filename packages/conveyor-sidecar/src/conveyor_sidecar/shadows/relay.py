"""Calls the shadows beside this sidecar with copies from any sidecar of the namespace.

The routers, not the caller, determine which service may be called and with which config. Secrets
are resolved here and never travel between sidecars.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from weakref import WeakValueDictionary

import grpc

from conveyor_config.secret_files import NoSecretError
from conveyor_grpc.errors import BusyError, NotFoundError, RefusedError
from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_registry.model.secret_references import Reference
from conveyor_sdk.carrier import MalformedMessage, split_transform_response
from conveyor_sdk.carrier.dead_letter_routes import is_dead_letter
from conveyor_sdk.carrier.exchange import PROCESS_METHOD
from conveyor_sdk.carrier.lineage import LINEAGE_BYTES
from conveyor_sdk.wire import record_pb2
from conveyor_sdk.wire.transform_pb2 import TransformRequest, TransformResponse
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.services.secrets import (
    SecretConfig,
    service_config,
    text_config,
    without_secrets,
)
from conveyor_sidecar.routing.services.service_responses import transform_answer
from conveyor_sidecar.shadows.directory import Directory

CALLS_MAX = 16
FOLLOW_UPS_MAX = 256
_NO_DATABASE = "none (shadow)"
"""Matches no database, so a transactional service that took over the address writes nothing."""

Process = Callable[[TransformRequest], Awaitable[TransformResponse]]


class Relay:
    """Passes copies to local shadows, within their declared limits."""

    def __init__(
        self,
        sidecar_id: str,
        directory: Directory,
        pool: ClientPool,
        secret: Callable[[Reference], str],
    ) -> None:
        self._sidecar_id = sidecar_id
        self._directory = directory
        self._pool = pool
        self._secret = secret
        self._calls = 0
        self._slots: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    async def call(self, request: wire.CallShadowRequest) -> TransformResponse:
        """Return the shadow's outcome for each copy. The caller enforces the timeout.

        Raises:
            BusyError: This sidecar or the shadow has no capacity.
            NotFoundError: The service is not a shadow of the stage at this sidecar.
            RefusedError: The call failed.
        """
        if self._calls >= CALLS_MAX:
            raise BusyError(f"sidecar {self._sidecar_id} has {CALLS_MAX} shadow calls in flight")
        self._calls += 1
        try:
            instance, config = await self._resolve(request)
            call = request.copies.call
            call.service, call.database = instance.service_name, _NO_DATABASE
            call.config.clear()
            call.config.update(service_config(config))
            slots = asyncio.Semaphore(instance.concurrency_max)
            async with self._slots.setdefault(instance.service_id, slots):
                return await final_outcomes(
                    request.copies, instance, lambda part: self._process(instance, config, part)
                )
        finally:
            self._calls -= 1

    async def _resolve(
        self, request: wire.CallShadowRequest
    ) -> tuple[wire.ShadowInstance, Mapping[str, str]]:
        for refresh in (False, True):
            found = await self._directory.get(
                request.pipeline, request.stage, request.comparison, refresh=refresh
            )
            for one in found.instances:
                if (one.sidecar_id, one.service_id) == (self._sidecar_id, request.service_id):
                    config = text_config(dict(found.config))
                    if isinstance(config, SecretConfig):
                        await asyncio.to_thread(self._read_secrets, config)
                    return one, config
        raise NotFoundError(f"sidecar {self._sidecar_id} has no such shadow")

    def _read_secrets(self, config: SecretConfig) -> None:
        try:
            config.fill({one: self._secret(one) for one in config.references})
        except NoSecretError as error:
            raise RefusedError(f"sidecar {self._sidecar_id} lacks a secret: {error}") from error

    async def _process(
        self, instance: wire.ShadowInstance, config: Mapping[str, str], request: TransformRequest
    ) -> TransformResponse:
        channel = self._pool.channel(instance.service_endpoint)
        method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(PROCESS_METHOD)
        try:
            data = await method(request.SerializeToString())
            failures = transform_answer(split_transform_response(data), len(request.records))
        except grpc.aio.AioRpcError as error:
            reason = without_secrets(error.details() or "", config)
            raise RefusedError(f"{error.code().name}: {reason}") from error
        except (ProtocolError, MalformedMessage) as error:
            raise RefusedError(f"invalid response: {error}") from error
        response = TransformResponse.FromString(data)
        reasons = {one.index: without_secrets(one.reason, config) for one in failures}
        for failure in response.failures:
            failure.reason, failure.detail = reasons[failure.index], ""
        response.routes[:] = [
            without_secrets(one, config) if is_dead_letter(one) else one for one in response.routes
        ]
        return response


async def final_outcomes(
    copies: TransformRequest, instance: wire.ShadowInstance, process: Process
) -> TransformResponse:
    """Call a shadow until each record has an outcome of its own.

    As on the real path, unstarted records are sent again, records that failed together are split,
    and a table is sent again without its rejected rows.

    Raises:
        BusyError: The shadow is busy.
        RefusedError: It needs too many calls.
    """
    merged, parts, follow_ups = TransformResponse(), deque([list(range(len(copies.records)))]), 0
    while parts:
        part = parts.popleft()
        request = _part_of(copies, part)
        if len(part) > 1 and (
            0 < instance.batch_records_max < len(part)
            or 0 < instance.batch_bytes_max < request.ByteSize()
        ):
            parts.extendleft(reversed(_halves(part)))
            continue
        response = await process(request)
        if request is copies and not follow_ups and not response.failures:
            return response
        merged.records.extend(response.records)
        merged.parents.extend([part[parent] for parent in response.parents])
        merged.routes.extend(response.routes or [""] * len(response.records))
        again = []
        for failure in response.failures:
            failure.index = part[failure.index]
            if _needs_follow_up(failure, copies.records[failure.index], alone=len(part) == 1):
                again.append(failure.index)
            elif failure.kind != record_pb2.FAILURE_KIND_ROWS:
                merged.failures.append(failure)
        parts.extendleft(reversed(_halves(sorted(set(again)))))
        follow_ups += bool(again)
        if follow_ups > FOLLOW_UPS_MAX:
            reason = response.failures[0].reason
            raise RefusedError(f"records still fail together after {follow_ups} calls: {reason}")
    for index, record in enumerate(copies.records):
        if record.skipped_rows:
            rows = [{"row": row} for row in record.skipped_rows]
            merged.failures.add(index=index, kind=record_pb2.FAILURE_KIND_ROWS, rows=rows)
    return merged


def _needs_follow_up(failure: record_pb2.Failure, record: record_pb2.Record, alone: bool) -> bool:
    """Return whether to send a failed record again, and mark a table's rejected rows in it."""
    match failure.kind:
        case record_pb2.FAILURE_KIND_BUSY:
            raise BusyError(f"the shadow is busy: {failure.reason}")
        case record_pb2.FAILURE_KIND_NOT_BEGUN:
            return True
        case record_pb2.FAILURE_KIND_ROWS:
            record.skipped_rows.extend([one.row for one in failure.rows])
            return len(record.skipped_rows) < record.table.rows
    return failure.shared and failure.kind != record_pb2.FAILURE_KIND_REJECT and not alone


def _halves(part: list[int]) -> list[list[int]]:
    return [half for half in (part[: len(part) // 2], part[len(part) // 2 :]) if half]


def _part_of(copies: TransformRequest, part: list[int]) -> TransformRequest:
    if len(part) == len(copies.records):
        return copies
    ids = copies.lineage
    return TransformRequest(
        call=copies.call,
        records=[copies.records[index] for index in part],
        lineage=b"".join([ids[at * LINEAGE_BYTES : (at + 1) * LINEAGE_BYTES] for at in part]),
    )
