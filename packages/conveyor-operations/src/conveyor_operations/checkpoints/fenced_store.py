"""The store for scheduled checkpoints, in which only the newest attempt can publish or delete.

Each incarnation of a pipeline has a `FencedRegister` next to its checkpoints, under
`default/shop/fence/INCARNATION/`. Publishing and deleting first write that register, which fails
once a newer token was accepted. A process can still freeze between that write and its request:

- A checkpoint is committed by writing its header to the register. The next attempt completes it, so
  the late request finds the header already stored. Only if it was pruned in the meantime does the
  header reappear, and its writer then removes it.
- A deletion names only objects that were obsolete before the write, and names are never reused.
"""

from __future__ import annotations

import asyncio
import base64
import time
from collections.abc import Iterable, Sequence

from pydantic import ValidationError

from conveyor_control.errors import Fenced, UnreadableObject
from conveyor_control.leadership.fenced_register import FencedRegister
from conveyor_operations.checkpoints.file import SUFFIX, SavedPart
from conveyor_operations.checkpoints.shared import CheckpointStore


class ScheduleRecord(SavedPart):
    """The value of the register: what a new leader needs to continue the schedule."""

    checkpoints: tuple[str, ...] = ()
    """The keys of the scheduled checkpoints, oldest first. No others are pruned."""
    stored_ms: int = 0
    """The Unix time at which the last successful attempt ended, or 0 if there was none."""
    paused_ms: int = 0
    fingerprint: str = ""
    """Identifies the pipeline's progress at the start of that attempt."""
    marker: str = ""
    """The key of the current attempt's `CheckpointStore.writing` marker."""
    pending: tuple[str, str] | None = None
    """The key and Base64 body of a header that is committed but may not be stored yet."""


class FencedStore:
    """A `ControlStore` for one pipeline's scheduled checkpoints. Call `acquire` first.

    Writes raise `Fenced` once another object has acquired the location with a newer token.
    """

    def __init__(self, location: CheckpointStore, incarnation: int) -> None:
        self.record = ScheduleRecord()
        self._location = location
        self._store = location.store
        self._register = FencedRegister(location.store, f"{location.prefix}fence/{incarnation}")
        self._token = 0

    @property
    def location(self) -> CheckpointStore:
        """The pipeline's checkpoints, accessed through this store."""
        return self._location._replace(store=self)

    async def acquire(self, token: int) -> None:
        """Fence all earlier attempts, load `record`, and clean up after an interrupted attempt."""
        self._token = token
        value = (await self._register.fence(token)).value
        try:
            self.record = ScheduleRecord.model_validate_json(value or b"{}")
        except ValidationError:
            prefix = self._register.objects.prefix
            raise UnreadableObject(f"{prefix} is damaged; move it out of the store") from None
        if self.record.pending:
            key, body = self.record.pending
            await self._publish(key, base64.b64decode(body))
        if self.record.marker:
            await self.delete([self.record.marker])

    async def finish(self, keep: int, paused_s: float, fingerprint: str) -> None:
        """Prune all but the newest `keep` scheduled checkpoints, and record the success."""
        await self.delete(self.record.checkpoints[:-keep])
        await self.location.delete_unreferenced_runs()
        await self._update(
            checkpoints=self.record.checkpoints[-keep:],
            stored_ms=time.time_ns() // 1_000_000,
            paused_ms=round(paused_s * 1_000),
            fingerprint=fingerprint,
            marker="",
        )

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object. Runs are not fenced, because only a header makes them visible."""
        if key.endswith(SUFFIX):
            await self._update(pending=(key, base64.b64encode(body).decode()))
            return await self._publish(key, body)
        if key.startswith(self._location.markers):
            await self._update(marker=key)
        return await self._store.create(key, body)

    async def delete(self, keys: Iterable[str]) -> None:
        """Delete objects, unless this attempt is fenced."""
        if obsolete := [*keys]:
            await self._update()
            await self._store.delete(obsolete)

    async def read(self, key: str) -> bytes | None:
        """Return an object's contents, or None if it does not exist."""
        return await self._store.read(key)

    async def list(self, prefix: str) -> Sequence[str]:
        """Return the keys that start with `prefix`."""
        return await self._store.list(prefix)

    def watch(self, prefix: str) -> asyncio.Event | None:
        """Return the underlying store's change notification."""
        return self._store.watch(prefix)

    async def _publish(self, key: str, body: bytes) -> bool:
        """Store a committed header. Return False if another checkpoint has its name."""
        is_ours = await self._store.create(key, body) or await self._store.read(key) == body
        added = (key,) if is_ours else ()
        try:
            await self._update(checkpoints=self.record.checkpoints + added, pending=None)
        except Fenced:
            if is_ours and (newest := await self._register.read()):
                record = ScheduleRecord.model_validate_json(newest.value)
                if key not in record.checkpoints and record.pending != self.record.pending:
                    await self._store.delete([key])
            raise
        return is_ours

    async def _update(self, **changes: object) -> None:
        record = self.record.model_copy(update=changes)
        await self._register.write(self._token, record.model_dump_json().encode())
        self.record = record
