"""What an `ObjectStoreDestination` needs of the place where its objects are."""

from __future__ import annotations

from typing import Protocol


class ObjectStore(Protocol):
    """Objects by keys, which have `/` between folders.

    What has returned outlasts a power failure. Each method raises `OSError` where the store is away
    or refuses; a change may have been made all the same.
    """

    def read(self, key: str) -> tuple[bytes, str] | None:
        """Return an object and its version; None if there is none."""

    def write(self, key: str, data: bytes) -> None:
        """Write a new object that nobody reads before this has returned."""

    def replace(self, key: str, data: bytes, version: str | None) -> bool:
        """Write an object in one step, if it has this version (None: if there is none).

        Returns:
            False if it has another one, which may be that of this very call.
        """

    def move(self, key: str, to: str) -> None:
        """Have an object appear whole under another key; do nothing if it is gone."""

    def keys(self, folder: str) -> list[str]:
        """Return the keys below a folder, in order; "" for all."""

    def remove(self, key: str) -> None:
        """Remove an object, if it is there."""
