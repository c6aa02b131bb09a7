"""Reports poison records to the routers, which share them with the whole cluster.

A report is retried until the routers accept it. It is not urgent, because this sidecar has already
stored the record as a dead letter. Reports beyond `REPORTS_MAX` are dropped; such a record is
isolated again if it reappears.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable

from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.errors import ConflictError, ControlError, InvalidRequestError, NotFoundError
from conveyor_grpc.wire.table_pb2 import QuarantinedRecord
from conveyor_sdk.process.backoff import Backoff
from conveyor_sidecar.core.effects import QuarantineRecord
from conveyor_sidecar.owned_tasks import OwnedTasks

logger = logging.getLogger(__name__)

REPORTS_MAX = 256
_RETRY_MIN_S, _RETRY_MAX_S = 0.2, 10.0
_REFUSED = (ConflictError, InvalidRequestError, NotFoundError)


class QuarantineReporter:
    """Performs `QuarantineRecord`."""

    def __init__(self, client: SidecarClient) -> None:
        self._client = client
        self._tasks = OwnedTasks()

    def start(self, effect: QuarantineRecord) -> None:
        """Start reporting a record to the routers."""
        logger.warning(
            "a record of stage %s of %s is quarantined: %s",
            effect.stage,
            effect.pipeline,
            effect.reason,
        )
        if len(self._tasks) < REPORTS_MAX:
            self._tasks.start(self._run(effect), "quarantine")

    async def release(self, pipeline: str, fingerprints: Iterable[bytes]) -> None:
        """Release records from quarantine for a redrive, so that any copy may be retried."""
        try:
            await self._client.release_records(pipeline, fingerprints, "redriven")
        except ControlError as error:
            logger.warning(
                "cannot release records from quarantine, so only their redriven copies are "
                "retried: %s",
                error,
            )

    async def close(self) -> None:
        """Cancel the pending reports."""
        await self._tasks.close()

    async def _run(self, effect: QuarantineRecord) -> None:
        record = QuarantinedRecord(
            stage=effect.stage,
            fingerprint=effect.fingerprint,
            size=effect.size,
            reason=effect.reason[:1_024],
        )
        backoff = Backoff(_RETRY_MIN_S, _RETRY_MAX_S, jitter=0.25)
        while True:
            try:
                await self._client.quarantine_records(effect.pipeline, [record])
            except _REFUSED as error:
                logger.warning("the routers rejected the report of a quarantined record: %s", error)
            except ControlError:
                await asyncio.sleep(backoff.delay())
                continue
            return
