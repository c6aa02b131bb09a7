"""Follow the log files that capture the output of processes."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path

LOG_BYTES_MAX = 64 << 20
"""A log is truncated once this much has been read, because a session may last for days."""


def log_file(directory: Path, name: str) -> Path:
    """Return the log of a process, whose name may be a path."""
    return directory / f"{name.replace('/', '_')}.log"


class LogReader:
    """Follows the logs in a directory. Logs from earlier runs are deleted first."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        for log in directory.glob("*.log"):
            log.unlink()
        self._read: dict[Path, int] = {}

    def lines(self, names: Iterable[str]) -> Iterator[tuple[str, str]]:
        """Yield the log's name and the text of each new, complete line."""
        for name in names:
            log = log_file(self._directory, name)
            start = self._read.get(log, 0)
            if not log.exists() or log.stat().st_size == start:
                continue
            with log.open("rb") as file:
                file.seek(start)
                text, newline, _ = file.read().rpartition(b"\n")
            self._read[log] = start + len(text) + len(newline)
            for line in text.splitlines() if newline else ():
                yield name, line.decode(errors="replace")
            if self._read[log] > LOG_BYTES_MAX:
                os.truncate(log, 0)
                self._read[log] = 0
