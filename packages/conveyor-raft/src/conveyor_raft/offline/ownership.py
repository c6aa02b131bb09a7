"""Gives files that root creates in a data directory to the node's user.

A data directory is not accessible to other users, so maintenance usually needs `sudo`. Files
created that way would belong to root, and the node could not open them.

The node's user is the owner of the vote files, or of the directory if there are none yet. Symbolic
links are not followed, because the directory's owner may have planted them.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from conveyor_raft.storage.copy_detection import MARK
from conveyor_raft.storage.directory import refusal


def owner_of(path: Path) -> tuple[int, int]:
    """Return the user and group of a node's files, or of the nearest existing directory."""
    places = (*path.glob("hard.?"), path, *path.absolute().parents)
    status = next(place for place in places if place.exists()).stat()
    return status.st_uid, status.st_gid


def give(paths: Iterable[Path], owner: tuple[int, int]) -> None:
    """Change the owner of files and directories. Does nothing unless run as root.

    Raises:
        Failed: The file system does not allow it, like some network file systems.
    """
    if os.geteuid() != 0:
        return
    for path in paths:
        try:
            status = path.lstat()
            # The node never opens the marker file, and changing its owner would make the directory
            # look like a copy.
            if (status.st_uid, status.st_gid) != owner and path.name != MARK:
                os.chown(path, *owner, follow_symlinks=False)
        except OSError as error:
            raise refusal(path, error) from error
