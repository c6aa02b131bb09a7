"""The storage interface that `ObjectStoreDestination` uses."""

from __future__ import annotations

from typing import Protocol


class ObjectStore(Protocol):
    """A store of objects by key, with `/` separating directories.

    A change is durable once its method returns. Every method raises `OSError` if the store is
    unavailable or denies the request; the change may still have been made.
    """

    def read(self, key: str) -> tuple[bytes, str] | None:
        """Return an object's content and version, or None if it does not exist."""

    def write(self, key: str, data: bytes) -> None:
        """Write a new object. It need not be atomic, because nothing reads the object meanwhile."""

    def replace(self, key: str, data: bytes, version: str | None) -> bool:
        """Write an object atomically if it has `version`, or is absent and `version` is None.

        Returns:
            False if the object has another version, which this same call may have written.
        """

    def move(self, key: str, to: str) -> None:
        """Make an object appear atomically under another key. Do nothing if it is gone."""

    def keys(self, folder: str) -> list[str]:
        """Return the sorted keys below a directory, or all keys if `folder` is empty."""

    def remove(self, key: str) -> None:
        """Remove an object if it exists."""
