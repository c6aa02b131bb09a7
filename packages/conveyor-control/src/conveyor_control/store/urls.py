"""Open a `ControlStore` from a URL, so that a single setting selects the backend."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import unquote, urlsplit

from conveyor_control.store.base import ControlStore
from conveyor_control.store.directory import DirectoryStore
from conveyor_control.store.memory import MemoryStore

_KNOWN = "a directory, file:///DIRECTORY, s3://BUCKET/PREFIX or memory:"


def open_store(url: str, *, timeout: float = 10.0) -> ControlStore:
    """Open the store that a URL identifies, with a timeout of `timeout` seconds per call.

    The URL can be:

    - `/var/lib/cluster`, `~/cluster` or `file:///cluster`: a directory that all processes share.
    - `s3://bucket/prefix`: an S3 bucket, with the standard AWS credentials and region.
    - `s3://bucket/prefix?endpoint=http://127.0.0.1:9000`: a bucket on an S3-compatible server.
    - `memory:`: a store in this process, for tests.

    No connection is made yet, so an unreachable store fails at its first call.

    Raises:
        ValueError: The URL is invalid or has an unknown scheme.
    """
    parts = urlsplit(url)
    if parts.scheme == "s3":
        from conveyor_control.store.s3 import s3_store  # noqa: PLC0415 - only S3 needs obstore

        return s3_store(url, timeout=timeout)
    if url == "memory:":
        return MemoryStore()
    if parts.scheme == "file":
        if parts.netloc or len(parts.path) < 2:
            raise ValueError(f"{url!r} is not a local directory; write file:///DIRECTORY")
        return DirectoryStore(unquote(parts.path), timeout=timeout)
    if not url.strip() or parts.scheme:
        raise ValueError(f"{url!r:.200} is not a valid store URL; use {_KNOWN}")
    try:
        return DirectoryStore(Path(url).expanduser(), timeout=timeout)
    except RuntimeError as error:
        raise ValueError(f"{url!r} is not a valid directory: {error}") from error
