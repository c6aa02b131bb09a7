"""`Bucket`, which lists objects on S3 and downloads one version of each."""

from __future__ import annotations

import io
from collections import deque
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from itertools import islice
from typing import TYPE_CHECKING, BinaryIO, NamedTuple, cast

from obstore import exceptions, open_reader

from conveyor_connectors.files.contents import Scratch
from conveyor_connectors.files.locations import RETRY_S, Listed, Opened
from conveyor_connectors.files.patterns import Pattern, split_path
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.locations.s3 import SCHEME, S3Settings, split_url
from conveyor_sdk import Busy
from conveyor_sdk.destinations.error_messages import storage_error_text

if TYPE_CHECKING:
    from obstore import ObjectMeta, ReadableFile
    from obstore.store import S3Store

REQUESTS = 8
"""The number of objects that are requested at once."""
PART_BYTES = 8 * 1024 * 1024
PEEK_BYTES = 64 * 1024
TIMEOUT = timedelta(seconds=20)


class _Start(NamedTuple):
    """An object, with its content if that is small."""

    meta: ObjectMeta
    data: bytes | None


class _RemoteFile(io.RawIOBase):
    """Gives an object's reader the interface that Arrow needs."""

    def __init__(self, reader: ReadableFile) -> None:
        self._reader = reader

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1, /) -> bytes:
        left = max(0, self._reader.size - self._reader.tell())
        return bytes(self._reader.read(left if size < 0 else min(size, left))) if left else b""

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        return self._reader.seek(offset, whence)


class Bucket:
    """The `Location` of an `s3://` path."""

    def __init__(
        self, path: str, exclude: Sequence[str], settings: S3Settings, policy: Policy, copy: Scratch
    ) -> None:
        self._url, self._segments = split_path(path)
        self._bucket, self._key = split_url(self._url)
        self._pattern = Pattern(self._segments, exclude)
        self._settings, self._policy, self._scratch = settings, policy, copy
        self._store: S3Store | None = None
        self._is_object = False
        self._may_be_object = bool(self._key) and not (self._segments or path.endswith("/"))

    def files(self) -> Generator[Listed, None, None]:
        """Yield the selected objects."""
        store = self._connect()
        with self._explained(self._url):
            if meta := self._single_object(store):
                yield Listed(self._key.rpartition("/")[2], _version(meta), meta["size"])
                return
            prefix, is_empty = self._prefix(), True
            for chunk in store.list(self._key or None, chunk_size=1000):
                for meta in chunk:
                    name, is_empty = meta["path"].removeprefix(prefix), False
                    # An empty object has no rows, and may stand for a directory.
                    if meta["size"] and self._pattern.matches(name):
                        yield Listed(name, _version(meta), meta["size"])
        if is_empty and self._may_be_object:
            raise Busy(
                f"{self._url} does not exist. Correct `path`, or end it with / if it is a prefix "
                "that is still empty",
                after=RETRY_S,
            )

    def open_each(self, names: Sequence[str]) -> Generator[Opened | None, None, None]:
        """Download objects in turn, for the caller to close. Yield None for one that is gone."""
        store = self._connect()
        with self._explained(self._url):
            self._single_object(store)
        pool = ThreadPoolExecutor(REQUESTS, thread_name_prefix="s3")
        requests = (pool.submit(self._start, store, self._prefix() + name) for name in names)
        try:
            ahead: deque[Future[_Start | None]] = deque(islice(requests, REQUESTS))
            for name in names:
                with self._explained(self.shown(name)):
                    start = ahead.popleft().result()
                    ahead.extend(islice(requests, 1))
                    opened = start and self._download(store, self._prefix() + name, start)
                yield opened
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    @contextmanager
    def peek(self, name: str) -> Iterator[BinaryIO]:
        """Open a listed object, and download only the ranges that are read."""
        store = self._connect()
        self._policy.check_objects(self.shown(name))
        with self._explained(self.shown(name)):
            reader = open_reader(store, self._prefix() + name, buffer_size=PEEK_BYTES)
            yield cast(BinaryIO, _RemoteFile(reader))

    def shown(self, name: str) -> str:
        """Return an object's URL."""
        return f"{SCHEME}{self._bucket}/{self._prefix()}{name}"

    def _prefix(self) -> str:
        directory = self._key.rpartition("/")[0] if self._is_object else self._key
        return directory and f"{directory}/"

    def _connect(self) -> S3Store:
        if self._store is not None:
            self._settings.check(self._policy, self._url)
            return self._store
        with self._explained(self._url):
            self._store = self._settings.open_bucket(
                self._policy,
                self._url,
                {"timeout": TIMEOUT, "connect_timeout": timedelta(seconds=5)},
                {"max_retries": 2, "retry_timeout": timedelta(seconds=5)},
            )
        return self._store

    def _single_object(self, store: S3Store) -> ObjectMeta | None:
        """Return the object that `path` names, unless it is a prefix or a pattern."""
        try:
            meta = store.head(self._key) if self._may_be_object else None
        except FileNotFoundError:
            return None
        self._is_object = meta is not None
        return meta

    def _start(self, store: S3Store, key: str) -> _Start | None:
        self._policy.check_objects(f"{SCHEME}{self._bucket}/{key}")
        try:
            response = store.get(key)
        except FileNotFoundError:
            return None
        meta = response.meta
        return _Start(meta, bytes(response.bytes()) if meta["size"] <= PART_BYTES else None)

    def _download(self, store: S3Store, key: str, start: _Start) -> Opened:
        size, tag = start.meta["size"], start.meta["e_tag"]

        def part(first: int) -> bytes:
            span = (first, min(size, first + PART_BYTES))
            return bytes(store.get(key, options={"range": span, "if_match": tag}).bytes())

        parts = map(part, range(0, size, PART_BYTES)) if start.data is None else [start.data]
        return Opened(self._scratch.copy(parts), _version(start.meta), size, is_copy=True)

    @contextmanager
    def _explained(self, url: str) -> Iterator[None]:
        try:
            yield
        except exceptions.PreconditionError:
            raise Busy(f"{url} changed during its download, which will be repeated") from None
        except (exceptions.BaseError, OSError, ValueError) as error:
            raise Busy(
                f"cannot read {url} from {self._settings.url}: {storage_error_text(error):.500}. "
                "Check `path`, the settings under `s3`, and that the key may list and get objects",
                after=RETRY_S,
            ) from None


def _version(meta: ObjectMeta) -> str:
    tag = (meta["e_tag"] or "").strip('"')
    return f"{meta['size']}:{tag or meta['last_modified'].replace(microsecond=0).isoformat()}"
