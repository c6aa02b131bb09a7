"""The folder in which a project's state stays between runs; one run at a time has it."""

from __future__ import annotations

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from conveyor_cli.processes import ProcessFailedError

NAME = ".conveyor"


@contextmanager
def state_folder(project: Path) -> Iterator[Path]:
    """Make it if it is not there, and keep others out until the end, however that comes.

    Raises:
        ProcessFailedError: the project runs already, or the folder cannot be written.
    """
    folder = project / NAME
    try:
        folder.mkdir(exist_ok=True)
        (folder / ".gitignore").write_text("*\n")
        lock = (folder / "lock").open("a")
    except OSError as error:
        raise ProcessFailedError(f"{folder} cannot be written: {error.strerror}") from None
    with lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ProcessFailedError(
                f"`conveyor dev` runs in {project} already; stop it there first"
            ) from None
        yield folder
