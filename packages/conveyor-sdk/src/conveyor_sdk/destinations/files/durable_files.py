"""Writing files so that they outlast a power failure."""

from __future__ import annotations

import os
from pathlib import Path


def write_through(path: Path, mode: str, data: bytes) -> None:
    """Write data, and wait until the disk has it."""
    with path.open(mode) as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def sync_folder(path: Path) -> None:
    """Have the disk know the names of new files."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
