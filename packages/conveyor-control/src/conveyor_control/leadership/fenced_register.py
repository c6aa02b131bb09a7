"""A register that a former leader cannot overwrite.

A lease alone cannot stop a process that was frozen while its lease expired from writing. Every
write therefore carries the fencing token of its lease (`LeaderLease.token`), and the register
rejects any token older than one it has accepted. Assignments and catalogs are fenced in the same
way.

Tokens never decrease along the sequence of values, because each value directly follows one that its
writer has read (`NumberedObjects`). A new leader calls `fence` before it reads the value that it
will build on. After that, no write of an earlier leader can succeed.

A token that was written by mistake and never belonged to a lease locks out all leaders with lower
tokens. To recover, start new tokens above it with `LeaderLeaseStore(tokens_above=...)`.
"""

from __future__ import annotations

import re
import secrets
from typing import NamedTuple

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.fencing import refuse_older
from conveyor_control.errors import StoreUnavailable, UnreadableObject
from conveyor_control.store.base import ControlStore
from conveyor_control.store.numbered import NumberedObject, NumberedObjects

TOKEN_MAX = 2**63 - 1
_HEAD = re.compile(rb"conveyor-register (\d{1,9}) (\d{1,19}) [0-9a-f]+\n")
_FORMAT = 1
_RACES_MAX = 20
_KEEP_SECONDS = 120.0
"""Four times the 30 s after which a writer of any release rechecks the newest version."""


class FencedValue(NamedTuple):
    """The value of a register, with its version and the token that wrote it."""

    version: int
    """The version number. It starts at 1 and is never reused."""
    token: int
    value: bytes


class FencedRegister:
    """A single value that only the newest holder of a lease can write.

    Writes delete the versions that this object has known to be replaced for two minutes, so keep
    one object for the life of the process.

    ```python
    register = FencedRegister(store, "jobs")
    current = await register.fence(token)
    await register.write(token, b"new value")
    ```
    """

    def __init__(self, store: ControlStore, prefix: str, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self.objects = NumberedObjects(
            store, prefix, clock=clock, keep_seconds=_KEEP_SECONDS, auto_prune=True
        )
        self._seen: FencedValue | None = None

    async def read(self) -> FencedValue | None:
        """Return the current value, or None if the register has never been written.

        Raises:
            StoreUnavailable: The store is unavailable.
            UnreadableObject: The newest object is not a register value.
        """
        newest = await self.objects.newest()
        self._seen = None if newest is None else self._decoded(newest)
        return self._seen

    async def replace(self, token: int, after: int, value: bytes) -> FencedValue | None:
        """Compare and set: write a value if the current version is `after` (0 if empty).

        Returns:
            None if the value was written, otherwise the current value.

        Raises:
            Fenced: A newer token was accepted. Nothing was written.
            StoreUnavailable: Nothing was written.
            UnknownOutcome: The value may have been written. Read the register to find out.
            UnreadableObject: The newest object is not a register value.
        """
        if not 1 <= token <= TOKEN_MAX:
            raise ValueError(
                f"{token} is not a valid fencing token; use the token of a LeaderLease"
            )
        if _version(self._seen) != after:
            await self.read()
        if self._seen is not None:
            refuse_older(token, self._seen.token, self.objects.prefix)
        if _version(self._seen) != after:
            return self._seen
        head = f"conveyor-register {_FORMAT} {token} {secrets.token_hex(8)}\n"
        faster = await self.objects.append(after, head.encode() + value)
        if faster is None:
            self._seen = FencedValue(after + 1, token, value)
            return None
        self._seen = self._decoded(faster)
        refuse_older(token, self._seen.token, self.objects.prefix)
        return self._seen

    async def write(self, token: int, value: bytes) -> int:
        """Write a value regardless of the current version, and return the new version.

        Raises the same errors as `replace`, including `Fenced` if a newer token was accepted.
        """
        present = self._seen
        for _ in range(_RACES_MAX):
            version = _version(present)
            present = await self.replace(token, version, value)
            if present is None:
                return version + 1
        raise StoreUnavailable(f"too many concurrent writes to {self.objects.prefix}; retry later")

    async def fence(self, token: int) -> FencedValue:
        """Reject all older tokens from now on, and return the unchanged current value.

        A register that has never been written gets an empty value. Raises the same errors as
        `replace`.
        """
        present = await self.read()
        for _ in range(_RACES_MAX):
            if present is not None and present.token == token:
                return present
            value = present.value if present else b""
            present = await self.replace(token, _version(present), value)
            if present is None:
                present = self._seen
        raise StoreUnavailable(f"too many concurrent writes to {self.objects.prefix}; retry later")

    async def prune(self) -> int:
        """Delete the old versions that are no longer needed, and return their number."""
        return await self.objects.prune()

    def _decoded(self, found: NumberedObject) -> FencedValue:
        key = self.objects.key(found.number)
        head = _HEAD.match(found.body)
        if head is None:
            raise UnreadableObject(
                f"{key} is not a register value: it is damaged or foreign; move it out of the store"
            )
        if int(head[1]) != _FORMAT:
            raise UnreadableObject(
                f"{key} has format {int(head[1])}, but this release supports only {_FORMAT}"
            )
        return FencedValue(found.number, int(head[2]), found.body[head.end() :])


def _version(value: FencedValue | None) -> int:
    return 0 if value is None else value.version
