"""The directory that holds a project's state between runs. One run at a time can lock it."""

from __future__ import annotations

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from conveyor_cli.processes import ProcessFailedError

NAME = ".conveyor"


@contextmanager
def state_directory(project: Path) -> Iterator[Path]:
    """Create the state directory if necessary, and lock it until the context or process exits.

    Raises:
        ProcessFailedError: The project is already running, or the directory is not writable.
    """
    directory = project / NAME
    try:
        directory.mkdir(exist_ok=True)
        (directory / ".gitignore").write_text("*\n")
        lock = (directory / "lock").open("a")
    except OSError as error:
        raise ProcessFailedError(f"cannot write to {directory}: {error.strerror}") from None
    with lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ProcessFailedError(
                f"`conveyor dev` is already running in {project}; stop it first"
            ) from None
        yield directory
