"""The directory that holds a project's state between runs. One run at a time can lock it.

Each run also writes its addresses to `.conveyor/session.json` in the project, and locks that file.
The addresses count only while it is locked, because another project may reuse the ports later.
"""

from __future__ import annotations

import fcntl
import json
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from conveyor_cli.dev.project_files import STATE_DIRECTORY
from conveyor_cli.processes import ProcessFailedError

NAME = STATE_DIRECTORY
SESSION = "session.json"
SIDECAR_ID = "sidecar-id"
EXPORTED = "exported"
"""A file that says where the project runs now. Running it here too would duplicate records."""


class AlreadyRunningError(ProcessFailedError):
    """Another `conveyor dev` or `conveyor run` uses the state directory."""


class Addresses(NamedTuple):
    """Where a running project's router and sidecar listen."""

    router: str
    sidecar: str


@contextmanager
def state_directory(
    project: Path, directory: Path | None = None, *, exported_ok: bool = False
) -> Iterator[Path]:
    """Create the state directory if necessary, and lock it until the context or process exits.

    Raises:
        AlreadyRunningError: The project is already running.
        ProcessFailedError: The directory is not writable, or the project's progress is elsewhere.
    """
    directory = directory or project / NAME
    try:
        _check(project, directory)
        _create(directory)
        lock = (directory / "lock").open("a")
    except OSError as error:
        raise ProcessFailedError(
            f"cannot write to {directory}: {error.strerror}; choose another with --state-dir"
        ) from None
    with lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise AlreadyRunningError(
                f"`conveyor dev` or `conveyor run` is already running in {project}; stop it first"
            ) from None
        if not exported_ok and (directory / EXPORTED).exists():
            raise ProcessFailedError((directory / EXPORTED).read_text().strip())
        yield directory


@contextmanager
def published(project: Path, directory: Path, addresses: Addresses) -> Iterator[None]:
    """Let commands in the project find these addresses, unless the project is read-only."""
    with ExitStack() as stack:
        with suppress(OSError):
            _create(project / NAME)
            draft = project / NAME / f"{SESSION}.tmp"
            file = stack.enter_context(draft.open("w"))
            fcntl.flock(file, fcntl.LOCK_EX)
            state = NAME if directory == project / NAME else str(directory)
            print(json.dumps({**addresses._asdict(), "state": state}), file=file, flush=True)
            draft.replace(project / NAME / SESSION)
        yield


def running(project: Path) -> Addresses | None:
    """Return the project's addresses, or None if it is not running."""
    with suppress(OSError, ValueError, KeyError), (project / NAME / SESSION).open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            session = json.load(file)
            return Addresses(session["router"], session["sidecar"])
    return None


def last_used(project: Path) -> Path:
    """Return the state directory of the project's latest run."""
    with suppress(OSError, ValueError, KeyError):
        return project / str(json.loads((project / NAME / SESSION).read_text())["state"])
    return project / NAME


def sidecar_id(project: Path, directory: Path) -> str:
    """Return the ID of the project's sidecar. Once stored, it survives a move of the project.

    Another project's sidecar, whose router used the same port before, may still deregister. A
    distinct ID keeps it from deregistering this one.
    """
    with suppress(OSError):
        if stored := (directory / SIDECAR_ID).read_text().strip():
            return stored
    return f"dev-{zlib.crc32(bytes(project)):08x}"


def _create(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    if directory.name == NAME:
        (directory / ".gitignore").write_text("*\n")


def _check(project: Path, directory: Path) -> None:
    """Reject a new state directory that would repeat the work, or overwrite other files."""
    if (directory / "router").is_dir() and (directory / "lock").exists():
        return
    if (former := last_used(project)) != directory and (former / "router").is_dir():
        raise ProcessFailedError(
            f"the project's progress is stored in {former}, so a run with {directory} would write "
            f"every record again; pass --state-dir {former}, move its contents and the "
            f"*.state.sqlite* files, or delete {project / NAME} to start from scratch"
        )
    is_shared = any((directory / name).exists() for name in ("logs", "router.yaml"))
    is_known = directory.name == NAME or (directory / "lock").exists()
    if directory == project or (is_shared and not is_known):
        raise ProcessFailedError(f"{directory} contains other files; use an empty state directory")
