"""`BucketStore`: objects in a bucket, through obstore.

Rules kept:

* obstore must not repeat a call by itself. A put that took effect and whose answer was lost would
  be repeated, find its own object, and report that somebody else has written it.
* A failed put has surely changed nothing only if the server refused it, or could not be reached.
  Every other failure is `UnknownOutcome`, a message of obstore that is not known here included.
* A server that knows no conditions takes every put, and two would lead. So the first put is done
  twice, and a server that takes both is refused.
* S3 may answer a put with 409 while another call of the same key is under way, though there is no
  object in the end; so of "there is one", the store makes sure.
* A server may close an idle connection without notice, as MinIO does after it rejects a conditional
  put. A read, list or delete that meets such a connection is retried at once.
* A thread of obstore that has just brought an answer may still need the interpreter, and aborts the
  process if that is gone. So a process that has used a bucket leaves it a moment before it ends.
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
    FileNotFoundError,  # there is no such bucket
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

# https://github.com/PyO3/pyo3-async-runtimes/issues/40: there is nothing that one could wait for.
atexit.register(time.sleep, _LAST_MOMENT_S)


class BucketStore:
    """A `ControlStore` in whatever obstore can reach that has *create if absent*."""

    def __init__(
        self, store: ObjectStore, *, timeout: float = 10.0, writer: ObjectStore | None = None
    ) -> None:
        """Keep objects in `store`; no call waits longer than `timeout` seconds.

        `writer` is a second client of the same objects, for puts.

        Raises:
            ValueError: the store repeats calls by itself.
        """
        writer = store if writer is None else writer
        if hasattr(writer, "retry_config") and (writer.retry_config or {}).get("max_retries") != 0:
            raise ValueError(
                'make the store with retry_config={"max_retries": 0}: a put that is repeated unseen'
                " cannot say who has written an object"
            )
        self._store, self._writer = store, writer
        self._timeout = timeout
        self._knows_conditions = False

    async def create(self, key: str, body: bytes) -> bool:
        """Write an object, unless there is one."""
        check_object(key, body)
        if not await self._put(key, body):
            if await self.read(key) is None:
                raise StoreUnavailable(f"others are busy with {key}; try again")
            return False
        if not self._knows_conditions and await self._put(key, body):
            raise StoreUnavailable(
                "this server overwrites objects that are to be created only if absent"
                " (it ignores If-None-Match), so nothing can be decided there; use another one"
            )
        return True

    async def read(self, key: str) -> bytes | None:
        """Return an object, or None."""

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
        """Return the keys that begin with `prefix`, sorted."""
        folder = prefix.rpartition("/")[0]
        try:
            found = await self._idempotent(
                lambda: obstore.list(self._store, folder or None).collect_async()
            )
        except Exception as error:
            raise _told(error, prefix) from error
        return sorted(one["path"] for one in found if one["path"].startswith(prefix))

    async def delete(self, keys: Iterable[str]) -> None:
        """Remove objects."""
        names = builtins.list(keys)
        try:
            await self._idempotent(lambda: obstore.delete_async(self._store, names))
        except FileNotFoundError:  # some stores stop at the first that is not there
            for name in names if len(names) > 1 else ():
                await self.delete([name])
        except Exception as error:
            raise _told(error, "deleting objects") from error

    def watch(self, prefix: str) -> None:
        """Return None: a bucket does not tell."""

    async def _idempotent(self, request: Callable[[], Awaitable[T]]) -> T:
        """Send a request that is safe to repeat, again if its connection turns out to be closed."""
        async with asyncio.timeout(self._timeout):
            for _ in range(_CLOSED_CONNECTIONS_MAX):
                try:
                    return await request()
                except exceptions.GenericError as error:
                    if not _DISCONNECTED.search(str(error)):
                        raise
            return await request()

    async def _put(self, key: str, body: bytes) -> bool:
        """Write an object if there is none; return whether the server says so."""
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
    """Return what a failure of obstore means for the caller."""
    text = "no answer in time" if isinstance(error, TimeoutError) else str(error)
    reason = f"{key}: {text.partition('Debug source:')[0].strip():.500}"
    if writes and not _surely_refused(error, text):
        return UnknownOutcome(reason)
    return StoreUnavailable(reason)


def _surely_refused(error: Exception, text: str) -> bool:
    """Whether a write has surely changed nothing; obstore tells most failures by their text."""
    if isinstance(error, _REFUSALS):
        return True
    status = _STATUS.search(text)
    return status[1] == "4" if status else bool(_UNREACHED.search(text))
