"""File writes that survive a power failure."""

from __future__ import annotations

import os
from pathlib import Path


def write_through(path: Path, mode: str, data: bytes) -> None:
    """Write data and fsync the file."""
    with path.open(mode) as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def sync_folder(path: Path) -> None:
    """Fsync a directory, so that its new entries are durable."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
