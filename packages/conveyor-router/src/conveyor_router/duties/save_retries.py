"""Retries and logging for the leader's saves to the backup store.

A failing store affects only the saves, and is logged when the failure starts and ends. A save that
is fenced by a newer leader or another cluster is retried as soon as this cluster's state is newer
than the stored one, as it is after a restore.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable

from conveyor_control.errors import ClusterError, Fenced
from conveyor_raft.errors import RaftError
from conveyor_router.control_plane import ControlPlane
from conveyor_sdk.process.backoff import Backoff

_RETRY_S = 1.0
_log = logging.getLogger(__name__)


class SaveRetries:
    """The retry state of one duty. `what` is a plural noun for log messages."""

    def __init__(self, plane: ControlPlane, what: str, *, pause_max_s: float) -> None:
        self._plane = plane
        self._what = what
        self._backoff = Backoff(_RETRY_S, pause_max_s)
        self._trouble = ""
        self._accepted = 0  # After a fenced save, the index of the stored data.

    async def attempt(self, saving: Awaitable[object]) -> bool:
        """Run a save, and return whether it succeeded."""
        try:
            await saving
        except Fenced as error:
            self._plane.refused_saves += 1
            self._accepted = error.accepted
            self._tell(
                f"another cluster or a newer leader is writing to the backup store: {error}; to "
                "continue from the stored data in this cluster, run `conveyor restore`"
            )
        except (ClusterError, RaftError, OSError) as error:
            self._accepted = 0
            self._tell(str(error))
        else:
            if self._trouble:
                _log.info("saving %s has recovered", self._what)
            self._trouble = ""
            self._backoff.reset()
            return True
        return False

    async def pause(self) -> None:
        """Wait before the next attempt, with exponential backoff."""
        if self._accepted:
            await self._plane.feed.revision.wait_above(self._accepted, self._backoff.delay())
        else:
            await asyncio.sleep(self._backoff.delay())

    def _tell(self, trouble: str) -> None:
        if not self._trouble:
            _log.error("cannot save %s; retrying: %s", self._what, trouble)
        self._trouble = trouble
