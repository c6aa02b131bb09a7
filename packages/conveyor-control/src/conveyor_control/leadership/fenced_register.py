"""`FencedRegister`: a value that an earlier leader cannot overwrite.

What for: a lease alone keeps nobody from writing who was frozen while his lease ran out. So whoever
writes shows the fencing token of his lease (`LeaderLease.token`), and the place where the value is
kept refuses every token that is older than one it has accepted. Assignments, catalogs and whatever
else a leader publishes is kept in such registers.

Rules kept: along the row of values the tokens never fall, because each value is written directly
after one that its writer has looked at (`NumberedObjects`). A new leader calls `fence` before it
reads what it goes on from: from then on nothing of an earlier one can come.

A token that no lease ever had, written by mistake, shuts out all leaders up to it. Have the next
ones begin above it: `LeaderLeaseStore(tokens_above=...)`.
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
    """What a register holds."""

    version: int
    """Its number in the row of all values, from 1; never used twice."""
    token: int
    value: bytes


class FencedRegister:
    """One value at a prefix of a store, for the holders of one lease.

    Writes delete the versions that this object has known to be replaced for two minutes, so keep
    one object for the life of the process.
    """

    def __init__(self, store: ControlStore, prefix: str, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self.objects = NumberedObjects(
            store, prefix, clock=clock, keep_seconds=_KEEP_SECONDS, auto_prune=True
        )
        self._seen: FencedValue | None = None

    async def read(self) -> FencedValue | None:
        """Return the value, or None if nobody has written one.

        Raises:
            StoreUnavailable: the store does not answer.
            UnreadableObject: the newest object is none of a register.
        """
        newest = await self.objects.newest()
        self._seen = None if newest is None else self._decoded(newest)
        return self._seen

    async def replace(self, token: int, after: int, value: bytes) -> FencedValue | None:
        """Write the value that follows version `after` (0: none yet).

        Returns None when it is written, else the value in force, which the writer has to look at
        first.

        Raises:
            Fenced: a newer token was accepted; nothing was written.
            StoreUnavailable: surely nothing was written.
            UnknownOutcome: it may be in force; read.
            UnreadableObject: the newest object is none of a register.
        """
        if not 1 <= token <= TOKEN_MAX:
            raise ValueError(f"{token} is no fencing token; take that of a LeaderLease")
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
        """Write a value whatever is there, unless a newer token was accepted; return its version.

        Raises: as `replace`.
        """
        present = self._seen
        for _ in range(_RACES_MAX):
            version = _version(present)
            present = await self.replace(token, version, value)
            if present is None:
                return version + 1
        raise StoreUnavailable(f"others write {self.objects.prefix} all the time; try again later")

    async def fence(self, token: int) -> FencedValue:
        """Refuse every older token from now on, and return the value, which stays as it is.

        A register that nobody has written holds an empty value afterwards.

        Raises: as `replace`.
        """
        present = await self.read()
        for _ in range(_RACES_MAX):
            if present is not None and present.token == token:
                return present
            value = present.value if present else b""
            present = await self.replace(token, _version(present), value)
            if present is None:
                present = self._seen
        raise StoreUnavailable(f"others write {self.objects.prefix} all the time; try again later")

    async def prune(self) -> int:
        """Delete old values that nobody can need, and return how many went."""
        return await self.objects.prune()

    def _decoded(self, found: NumberedObject) -> FencedValue:
        key = self.objects.key(found.number)
        head = _HEAD.match(found.body)
        if head is None:
            raise UnreadableObject(
                f"{key} is no value of a register: it is damaged, or something else; move it away"
            )
        if int(head[1]) != _FORMAT:
            raise UnreadableObject(f"{key} has format {int(head[1])}, this release knows {_FORMAT}")
        return FencedValue(found.number, int(head[2]), found.body[head.end() :])


def _version(value: FencedValue | None) -> int:
    return 0 if value is None else value.version
