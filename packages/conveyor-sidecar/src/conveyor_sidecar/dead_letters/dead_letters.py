"""Assembles a sidecar's dead-letter store, writer, redelivery and gRPC service.

Dead letters expire whether or not new ones arrive, but only while the clock is steady (see
`age_clock.py`). The routing table gives each pipeline's retention period. A pipeline that is no
longer in the table keeps its last known period.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from conveyor_grpc.wire.dead_letters_pb2_grpc import add_DeadLettersServicer_to_server
from conveyor_grpc.wire.sidecar_pb2 import DeadLetterCount
from conveyor_sidecar.core.events import Event
from conveyor_sidecar.data_plane.server import DataPlane
from conveyor_sidecar.dead_letters.age_clock import AgeClock
from conveyor_sidecar.dead_letters.redelivery_requests import RedeliveryRequests
from conveyor_sidecar.dead_letters.redrive import Release
from conveyor_sidecar.dead_letters.service import DeadLettersServicer
from conveyor_sidecar.dead_letters.store import DeadLetterStore
from conveyor_sidecar.dead_letters.writer import DeadLetterWriter
from conveyor_sidecar.errors import DeadLetterError
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.routing_table import RoutingTable

logger = logging.getLogger(__name__)

SERVICE = "conveyor.control.v1.DeadLetters"
EXPIRY_INTERVAL_S = 60.0


class DeadLetters:
    """The dead-letter components of a sidecar.

    Attributes:
        store: Stores dead letters on disk.
        writer: Performs `StoreDeadLetter`.
        redelivery_requests: Performs `Redelivered`.
    """

    def __init__(
        self,
        directory: Path,
        table: RoutingTable,
        post: Callable[[Event], None],
        *,
        peers: ClientPool,
        release: Release,
        on_redrive: Callable[[], None],
        sidecar_id: str,
        clock: AgeClock | None = None,
    ) -> None:
        self._table = table
        self._tasks = OwnedTasks()
        self.store = DeadLetterStore(directory, clock)
        self.redelivery_requests = RedeliveryRequests(table, post)
        self.writer = DeadLetterWriter(self.store, table, post, self.redelivery_requests)
        self._service = DeadLettersServicer(
            self.store,
            table,
            peers,
            self.redelivery_requests,
            release,
            on_redrive=on_redrive,
            sidecar_id=sidecar_id,
        )

    async def open(self, data_plane: DataPlane) -> None:
        """Load existing dead letters, and add the service to a server that has not started.

        Raises:
            DeadLetterError: The directory cannot be read or written.
        """
        await self.store.load()
        data_plane.add(SERVICE, self._service, add_DeadLettersServicer_to_server)
        self._tasks.start(self._expire(), "expiry of dead letters")

    def held(self) -> list[DeadLetterCount]:
        """Return the dead-letter counts by pipeline, for heartbeats."""
        return [
            DeadLetterCount(
                pipeline=pipeline,
                records=letters,
                bytes=size,
                redriving=pipeline in self._service.redriving,
            )
            for pipeline, letters, size in self.store.held()
        ]

    def statistics(self) -> dict[str, float]:
        """Return the store's metrics by name."""
        numbers = self.store.statistics()
        return {
            "dead_letters_stored_total": numbers["stored_total"],
            "dead_letters_bytes": numbers["bytes"],
            "dead_letter_segments_expired_total": numbers["expired_segments_total"],
        }

    async def close(self) -> None:
        """Stop background work, letting writes in progress finish."""
        await self._tasks.close()
        await self._service.close()
        await self.writer.close()
        await self.store.close()

    async def _expire(self) -> None:
        while True:
            try:
                await self.store.follow_clock()
            except DeadLetterError as error:
                logger.warning("cannot expire old dead letters: %s", error)
            known = self._table.routes.dead_letters
            # Without a routing table the current retention periods are unknown.
            held = self.store.held() if self._table.routes.table.revision else []
            for pipeline, _, _ in held:
                try:
                    await self.store.expire(pipeline, limits=known.get(pipeline))
                except DeadLetterError as error:
                    logger.warning("cannot expire old dead letters: %s", error)
            await asyncio.sleep(EXPIRY_INTERVAL_S)
