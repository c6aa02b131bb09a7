"""A `ControlStore` in an object storage bucket, accessed through obstore.

Implementation notes:

- obstore must not retry calls itself. If a successful put lost its response, the retry would find
  its own object and report that another writer had created it.
- A failed put has certainly changed nothing only if the server rejected it or was unreachable.
  Every other failure, including an unrecognised obstore message, is an `UnknownOutcome`.
- A server that ignores conditional puts would allow two leaders. The first put is therefore sent
  twice, and a server that accepts both is rejected.
- S3 may respond to a put with 409 while another call on the same key is in flight, even if no
  object results. "Already exists" is therefore verified with a read.
- A server may close an idle connection without notice, as MinIO does after it rejects a conditional
  put. A read, list or delete that meets such a connection is retried at once.
- An obstore thread that has just delivered a response may still need the interpreter, and aborts
  the process if it is gone. A process that has used a bucket therefore sleeps briefly at exit.
"""

from __future__ import annotations

import asyncio
import atexit
import builtins
import re
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

import obstore
from obstore import exceptions
from obstore.store import ObjectStore

from conveyor_control.errors import StoreError, StoreUnavailable, UnknownOutcome
from conveyor_control.store.base import check_object

_REFUSALS = (
    FileNotFoundError,  # The bucket does not exist.
    exceptions.InvalidPathError,
    exceptions.NotSupportedError,
    exceptions.PermissionDeniedError,
    exceptions.UnauthenticatedError,
)
_STATUS = re.compile(r"status code: (\d)")
_UNREACHED = re.compile(r"kind: Connect\b")
_DISCONNECTED = re.compile(r"kind: (Request|Interrupted)\b")
_CLOSED_CONNECTIONS_MAX = 8
_LAST_MOMENT_S = 0.05

T = TypeVar("T")

# There is no handle to wait on; see https://github.com/PyO3/pyo3-async-runtimes/issues/40.
atexit.register(time.sleep, _LAST_MOMENT_S)


class BucketStore:
    """A `ControlStore` on any obstore backend that supports conditional puts."""

    def __init__(
        self, store: ObjectStore, *, timeout: float = 10.0, writer: ObjectStore | None = None
    ) -> None:
        """Store objects in `store`, with a timeout of `timeout` seconds per call.

        `writer` is an optional second client for the same bucket, used for puts.

        Raises:
            ValueError: The client is configured to retry calls.
        """
        writer = store if writer is None else writer
        if hasattr(writer, "retry_config") and (writer.retry_config or {}).get("max_retries") != 0:
            raise ValueError(
                'create the store with retry_config={"max_retries": 0}: after a hidden retry, a put'
                " cannot tell who wrote the object"
            )
        self._store, self._writer = store, writer
        self._timeout = timeout
        self._knows_conditions = False

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object if it is absent. Return True if this call created it."""
        check_object(key, body)
        if not await self._put(key, body):
            if await self.read(key) is None:
                raise StoreUnavailable(f"concurrent writes to {key} conflicted; retry")
            return False
        if not self._knows_conditions and await self._put(key, body):
            raise StoreUnavailable(
                "this server ignores If-None-Match and overwrites existing objects, so it cannot "
                "be used for coordination; use a server that supports conditional puts"
            )
        return True

    async def read(self, key: str) -> bytes | None:
        """Return an object's contents, or None if it does not exist."""

        async def get() -> bytes:
            response = await obstore.get_async(self._store, key)
            return bytes(await response.bytes_async())

        try:
            return await self._idempotent(get)
        except FileNotFoundError as error:
            if "NoSuchBucket" in str(error):
                raise _told(error, key) from error
            return None
        except Exception as error:
            raise _told(error, key) from error

    async def list(self, prefix: str) -> builtins.list[str]:
        """Return the keys that start with `prefix`, sorted."""
        folder = prefix.rpartition("/")[0]
        try:
            found = await self._idempotent(
                lambda: obstore.list(self._store, folder or None).collect_async()
            )
        except Exception as error:
            raise _told(error, prefix) from error
        return sorted(one["path"] for one in found if one["path"].startswith(prefix))

    async def delete(self, keys: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist."""
        names = builtins.list(keys)
        try:
            await self._idempotent(lambda: obstore.delete_async(self._store, names))
        except FileNotFoundError:  # Some backends stop at the first missing object.
            for name in names if len(names) > 1 else ():
                await self.delete([name])
        except Exception as error:
            raise _told(error, "deleting objects") from error

    def watch(self, prefix: str) -> None:
        """Return None: buckets have no change notifications."""

    async def _idempotent(self, request: Callable[[], Awaitable[T]]) -> T:
        """Send an idempotent request, retrying if its connection turns out to be closed."""
        async with asyncio.timeout(self._timeout):
            for _ in range(_CLOSED_CONNECTIONS_MAX):
                try:
                    return await request()
                except exceptions.GenericError as error:
                    if not _DISCONNECTED.search(str(error)):
                        raise
            return await request()

    async def _put(self, key: str, body: bytes) -> bool:
        """Send a conditional put, and return whether the server accepted it."""
        try:
            async with asyncio.timeout(self._timeout):
                await obstore.put_async(
                    self._writer, key, bytes(body), mode="create", use_multipart=False
                )
        except exceptions.AlreadyExistsError:
            self._knows_conditions = True
            return False
        except Exception as error:
            raise _told(error, key, writes=True) from error
        return True


def _told(error: Exception, key: str, *, writes: bool = False) -> StoreError:
    """Convert an obstore failure to a `StoreError`."""
    text = "the request timed out" if isinstance(error, TimeoutError) else str(error)
    reason = f"{key}: {text.partition('Debug source:')[0].strip():.500}"
    if writes and not _surely_refused(error, text):
        return UnknownOutcome(reason)
    return StoreUnavailable(reason)


def _surely_refused(error: Exception, text: str) -> bool:
    """Return whether a failed write certainly had no effect, mostly by its message."""
    if isinstance(error, _REFUSALS):
        return True
    status = _STATUS.search(text)
    return status[1] == "4" if status else bool(_UNREACHED.search(text))
