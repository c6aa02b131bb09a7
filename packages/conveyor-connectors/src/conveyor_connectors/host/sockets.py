"""The host's and the workers' sockets, in the directory that the sidecar scans."""

from __future__ import annotations

import os
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path

HOST_SOCKET = "connectors.sock"
WORKER_SOCKETS = "connector-*.sock"
PATH_BYTES_MAX = 103
"""The longest socket path that both Linux and macOS accept."""


def worker_socket(directory: Path, pipeline: str) -> Path:
    """Return the socket of a pipeline's worker. Service IDs contain its name, so it is stable."""
    digest = blake2b(pipeline.encode(), digest_size=6).hexdigest()
    return directory / WORKER_SOCKETS.replace("*", digest)


def announce(socket: Path) -> None:
    """Let the socket's group connect, and make the sidecar scan the directory now."""
    with suppress(FileNotFoundError):
        socket.chmod(0o660)
    with suppress(OSError):  # The sidecar's next regular scan has the same effect.
        os.utime(socket.parent)
