"""Records that kill services: from the engine's verdict to the whole cluster's knowledge.

A report is repeated until the routers have taken it; there is no hurry in it, since this sidecar
has the record on its disk already. Reports beyond the bound are dropped: such a record is found out
again where it comes again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable

from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.errors import ConflictError, ControlError, InvalidRequestError, NotFoundError
from conveyor_grpc.wire.table_pb2 import QuarantinedRecord
from conveyor_sidecar.backoff import backoff_delays
from conveyor_sidecar.core.effects import QuarantineRecord
from conveyor_sidecar.owned_tasks import OwnedTasks

logger = logging.getLogger(__name__)

REPORTS_MAX = 256
_RETRY_MIN_S, _RETRY_MAX_S = 0.2, 10.0
_REFUSED = (ConflictError, InvalidRequestError, NotFoundError)


class QuarantineReporter:
    """Performs ``QuarantineRecord``."""

    def __init__(self, client: SidecarClient) -> None:
        self._client = client
        self._tasks = OwnedTasks()

    def start(self, effect: QuarantineRecord) -> None:
        """Begin to tell the routers."""
        logger.warning(
            "a record of stage %s of %s is quarantined: %s",
            effect.stage,
            effect.pipeline,
            effect.reason,
        )
        if len(self._tasks) < REPORTS_MAX:
            self._tasks.start(self._run(effect), "quarantine")

    async def release(self, pipeline: str, fingerprints: Iterable[bytes]) -> None:
        """Such records are redriven: they may be tried again, wherever they come from."""
        try:
            await self._client.release_records(pipeline, fingerprints, "redriven")
        except ControlError as error:
            logger.warning("only the redriven copies of quarantined records are tried: %s", error)

    async def close(self) -> None:
        """Give up what is not told yet."""
        await self._tasks.close()

    async def _run(self, effect: QuarantineRecord) -> None:
        record = QuarantinedRecord(
            stage=effect.stage,
            fingerprint=effect.fingerprint,
            size=effect.size,
            reason=effect.reason[:1_024],
        )
        delays = backoff_delays(_RETRY_MIN_S, _RETRY_MAX_S, jitter=0.25)
        while True:
            try:
                await self._client.quarantine_records(effect.pipeline, [record])
            except _REFUSED as error:
                logger.warning("the routers do not take a quarantined record: %s", error)
            except ControlError:
                await asyncio.sleep(next(delays))
                continue
            return
