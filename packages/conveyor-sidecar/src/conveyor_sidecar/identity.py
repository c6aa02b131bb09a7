"""The sidecar's data directory, its lock, and the persistent sidecar ID.

Routers and peers identify a sidecar by `sidecar_id`, which survives restarts. The boot ID
distinguishes one run from the next: it is generated at each start and never stored. It is used to
reject terms, lanes and position commits from an earlier run.

One process at a time owns the directory. The lock is an `flock` on a file that is never removed.
The kernel releases it however the process exits, so it cannot go stale.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import secrets
import uuid
from pathlib import Path
from typing import IO, Self

from conveyor_config import SidecarSettings
from conveyor_grpc.identity.principals import sidecar_of_pod
from conveyor_sidecar.errors import DataDirectoryError

_ID_GRAMMAR = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?")
_ID_FILE = "sidecar-id"
_LOCK_FILE = "lock"


class DataDirectory:
    """The sidecar's data directory, locked while it is open."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._lock: IO[str] | None = None

    @property
    def dead_letters(self) -> Path:
        """The directory of dead letters, with one subdirectory per pipeline."""
        return self.path / "dead-letters"

    @property
    def identity(self) -> Path:
        """The directory of the sidecar's certificate, if it has one."""
        return self.path / "identity"

    def worker(self, number: int) -> DataDirectory:
        """Return the data directory of an additional worker process."""
        return DataDirectory(self.path / f"worker-{number}")

    @property
    def spill(self) -> Path:
        """The directory of spilled records, which are discarded on restart."""
        return self.path / "spill"

    def open(self) -> None:
        """Create the directory if necessary and lock it.

        Raises:
            DataDirectoryError: The directory is not writable, or another process holds the lock.
        """
        try:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            handle = (self.path / _LOCK_FILE).open("a+")
        except OSError as error:
            raise DataDirectoryError(
                f"cannot use data directory {self.path}: {error.strerror or error}; set "
                "CONVEYOR_DATA_DIR to a writable directory"
            ) from error
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            holder = _holder(handle)
            handle.close()
            raise DataDirectoryError(
                f"data directory {self.path} is in use by another sidecar{holder}; stop that "
                "sidecar, or set a different CONVEYOR_DATA_DIR"
            ) from error
        except OSError as error:
            handle.close()
            raise DataDirectoryError(
                f"cannot lock data directory {self.path}: {error.strerror or error}; set "
                "CONVEYOR_DATA_DIR to a directory on a local disk"
            ) from error
        self._lock = handle
        with contextlib.suppress(OSError):  # On a full disk the lock works without the PID.
            os.ftruncate(handle.fileno(), 0)
            os.write(handle.fileno(), b"%d\n" % os.getpid())

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the lock. Idempotent."""
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def sidecar_id(self, configured: str | None) -> str:
        """Return the configured ID, else the stored one, else a newly stored UUID.

        Raises:
            DataDirectoryError: The stored ID is corrupt, or a new one cannot be written.
        """
        if configured:
            return configured
        path = self.path / _ID_FILE
        try:
            kept = path.read_text(encoding="utf-8").strip()
        except FileNotFoundError:
            return self._keep(path, str(uuid.uuid4()))
        except (OSError, UnicodeDecodeError) as error:
            raise DataDirectoryError(f"cannot read {path}: {error}") from error
        if not _ID_GRAMMAR.fullmatch(kept):
            raise DataDirectoryError(
                f"{path} does not contain a valid sidecar ID; set SIDECAR_ID, or delete the file "
                "to generate a new ID"
            )
        return kept

    def _keep(self, path: Path, sidecar_id: str) -> str:
        """Write the ID atomically and durably."""
        temporary = path.with_suffix(".new")
        try:
            with temporary.open("w", encoding="utf-8") as handle:
                handle.write(sidecar_id + "\n")
                handle.flush()
                os.fsync(handle.fileno())
            temporary.replace(path)
            sync_directory(self.path)
        except OSError as error:
            raise DataDirectoryError(
                f"cannot write {path}: {error.strerror or error}; free up disk space, or set "
                "CONVEYOR_DATA_DIR to a directory on another disk"
            ) from error
        return sidecar_id


def configured_id(settings: SidecarSettings) -> str | None:
    """Return `SIDECAR_ID`, or the ID derived from a pod that authenticates by token."""
    security = settings.security
    by_pod = security.service_account_token and not (settings.join or security.certificate)
    if settings.sidecar_id or not by_pod:
        return settings.sidecar_id
    return sidecar_of_pod(settings.namespace, settings.pod_name)


def new_boot_id() -> int:
    """Return a unique ID for this run: a random, nonzero 63-bit number."""
    return secrets.randbits(63) | 1


def sync_directory(path: Path) -> None:
    """Make file creations, renames and deletions in a directory durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _holder(handle: IO[str]) -> str:
    """Format the PID that the lock's holder wrote to the lock file, if it is readable."""
    with contextlib.suppress(OSError, ValueError):
        handle.seek(0)
        return f" (process {int(handle.read(32))})"
    return ""
