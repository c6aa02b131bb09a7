"""The store of small write-once objects on which the rest of this package is built.

*Create if absent* is enough to decide who leads, what is assigned and whether an epoch is
committed, provided that each fact is a separate object that is never rewritten. Memory, a
directory, a bucket and a Raft group all offer the same five methods, so each part of the control
plane is written, simulated and tested once.

Every backend guarantees:

- `create` is atomic. Of all writers of one key, exactly one gets True, and readers see the object
  completely or not at all.
- `read` is never stale. It sees every object that was created before the call.
- `list` may lag: it can omit recently created objects and include recently deleted ones. Use `read`
  to be certain.
- A failed call reports whether it may have taken effect: `StoreUnavailable` or `UnknownOutcome`.
  After either, a `create` of the same bytes can be retried.

No key may be a directory prefix of another: if `a/b` exists, `a` must not.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Protocol, runtime_checkable

KEY_BYTES_MAX = 512
OBJECT_BYTES_MAX = 8 * 1024 * 1024


@runtime_checkable
class ControlStore(Protocol):
    """A store of write-once objects, with keys such as `control/leader-lease/v1.json`.

    Use `open_store` to create one from a URL.
    """

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object if it is absent. Return True if this call created it.

        Raises:
            StoreUnavailable: Nothing was written.
            UnknownOutcome: The object may have been written, or may still be. Use `read` to find
                out.
            ValueError: The key is invalid or the body is too large.
        """
        ...

    async def read(self, key: str) -> bytes | None:
        """Return an object's contents, or None if it does not exist.

        Raises:
            StoreUnavailable: The store is unavailable.
        """
        ...

    async def list(self, prefix: str) -> Sequence[str]:
        """Return the keys that start with `prefix`, sorted. The result may be stale.

        Raises:
            StoreUnavailable: The store is unavailable.
        """
        ...

    async def delete(self, keys: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist.

        Raises:
            StoreUnavailable: Some or all of the objects may still exist.
        """
        ...

    def watch(self, prefix: str) -> asyncio.Event | None:
        """Return an event that is set whenever an object under `prefix` changes.

        The watch lasts as long as the event is referenced. To miss no change, clear the event,
        read, and then wait for it. Returns None if the store has no change notifications and must
        be polled.
        """
        ...


def check_object(key: str, body: bytes) -> None:
    """Reject an object that any backend would reject or store under another name.

    Raises:
        ValueError: The key is invalid or the body is too large.
    """
    parts = key.split("/")
    if not key.isascii() or not key.isprintable() or any(part in {"", ".", ".."} for part in parts):
        raise ValueError(
            f"{key!r:.100} is not a valid key: use printable ASCII names separated by single "
            "slashes"
        )
    if len(key) > KEY_BYTES_MAX:
        raise ValueError(
            f"a key can have at most {KEY_BYTES_MAX} bytes, but {key!r:.60} has {len(key)}"
        )
    if len(body) > OBJECT_BYTES_MAX:
        raise ValueError(
            f"{key} has {len(body)} bytes, but the limit for control objects is "
            f"{OBJECT_BYTES_MAX}; store the data elsewhere and only its name here"
        )
