"""The error for stored objects that only a later release can read."""

from __future__ import annotations


class NewerRelease(ValueError):  # noqa: N818 - named after the cause
    """A stored object has a format that this release does not know."""

    def __init__(self) -> None:
        super().__init__("a newer release wrote it; upgrade this node")
