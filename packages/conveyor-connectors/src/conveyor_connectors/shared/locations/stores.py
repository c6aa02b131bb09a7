"""`CheckedStore`, which applies the host's policy to every access of a directory or bucket."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.locations.s3 import S3Settings, is_s3, split_url
from conveyor_sdk.destinations.objects.directory import ObjectFolder
from conveyor_sdk.destinations.objects.store import ObjectStore


class CheckedStore:
    """An `ObjectStore` below a path. It connects on first use, and its methods may raise `Busy`."""

    def __init__(self, path: str, s3: S3Settings, policy: Policy) -> None:
        self._path, self._s3, self._policy = path, s3, policy
        self._store: ObjectStore | None = None if is_s3(path) else ObjectFolder(Path(path))
        self._prefix = f"{key}/" if is_s3(path) and (key := split_url(path)[1]) else ""

    def read(self, key: str) -> tuple[bytes, str] | None:
        """See `ObjectStore`."""
        return self._for(key).read(self._prefix + key)

    def write(self, key: str, data: bytes) -> None:
        """See `ObjectStore`."""
        self._for(key).write(self._prefix + key, data)

    def replace(self, key: str, data: bytes, version: str | None) -> bool:
        """See `ObjectStore`."""
        return self._for(key).replace(self._prefix + key, data, version)

    def move(self, key: str, to: str) -> None:
        """See `ObjectStore`."""
        self._for(key, to).move(self._prefix + key, self._prefix + to)

    def keys(self, folder: str) -> list[str]:
        """See `ObjectStore`."""
        found = self._for(folder).keys((self._prefix + folder).rstrip("/"))
        return [key.removeprefix(self._prefix) for key in found]

    def remove(self, key: str) -> None:
        """See `ObjectStore`."""
        self._for(key).remove(self._prefix + key)

    def _for(self, *keys: str) -> ObjectStore:
        if not is_s3(self._path):
            for key in keys:
                self._policy.writable(Path(self._path, key))
        if self._store is None:
            from conveyor_sdk.destinations.objects import bucket  # noqa: PLC0415 - needs obstore

            opened = self._s3.open_bucket(
                self._policy,
                self._path,
                {"timeout": timedelta(seconds=20), "connect_timeout": timedelta(seconds=5)},
                {"max_retries": bucket.RETRIES, "retry_timeout": timedelta(seconds=5)},
                write=True,
            )
            self._store = bucket.ObjectBucket(opened)
        return self._store
