"""What root writes into a node's directory belongs to the user that the node runs as.

What for: the directory is closed to other users, so looking after it mostly takes `sudo`; files
that are made meanwhile would be root's, and the node could not open them.

Rules kept: the user is whom the vote files belong to, or the folder if there are none yet; links
are not followed, because whoever owns the folder may have put them there.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from conveyor_raft.storage.copy_detection import MARK
from conveyor_raft.storage.directory import refusal


def owner_of(path: Path) -> tuple[int, int]:
    """Return the user and the group of a node's files; those of the folder above, without any."""
    places = (*path.glob("hard.?"), path, *path.absolute().parents)
    status = next(place for place in places if place.exists()).stat()
    return status.st_uid, status.st_gid


def give(paths: Iterable[Path], owner: tuple[int, int]) -> None:
    """Let files and folders belong to a user and a group, if root asks; nobody else can.

    Raises:
        Failed: the system does not let root do that, as some network disks do not.
    """
    if os.geteuid() != 0:
        return
    for path in paths:
        try:
            status = path.lstat()
            # The mark is never opened, and with another owner its directory would pass for a copy.
            if (status.st_uid, status.st_gid) != owner and path.name != MARK:
                os.chown(path, *owner, follow_symlinks=False)
        except OSError as error:
            raise refusal(path, error) from error
