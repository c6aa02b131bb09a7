"""Partitions that move between readers that live, as the routers do it: revoke, wait, grant.

No fault at all: where nothing else happens, no sink may get a record twice. Readers come and go,
too; one that goes keeps its place until it has given everything back. What shall be given back may
be left to its owner after all, at any moment.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from sidecar_harness.router import PIPELINE, Router
from sidecar_harness.sidecar import SimSidecar
from sidecar_harness.world import World

HEARTBEAT_MS = 20


class HandOvers:
    """The planned moves of one world.

    Args:
        world: The clock.
        router: Revokes and grants.
        sidecars: Say what they have released.
        publish: Tells every sidecar of a new table.
    """

    def __init__(
        self,
        world: World,
        router: Router,
        sidecars: dict[str, SimSidecar],
        publish: Callable[[], None],
    ) -> None:
        self._world = world
        self._router = router
        self._sidecars = sidecars
        self._publish = publish

    def begin(self) -> None:
        """Move one partition, or let a reader come or go."""
        router, chance = self._router, self._world.chance
        if not router.up:
            return
        known = set(router.revoked)
        live = [name for name in sorted(self._sidecars) if self._sidecars[name].alive]
        if self._world.odds(0.4) and live:
            router.scale_readers(chance.choice(live))
        else:
            router.revoke([chance.choice(sorted(router.readers))])
        for partition in sorted(router.revoked.keys() - known):
            self._ask(partition, router.revoked[partition])
            if self._world.odds(0.2):
                self._world.after(chance.choice((0, 10, 60)), partial(self._keep, partition))
        self._publish()

    def _keep(self, partition: str) -> None:
        if self._router.up and self._router.keep(partition):
            self._publish()

    def _ask(self, partition: str, revision: int) -> None:
        """Take the owner's heartbeat, and look at it when it has arrived."""
        if self._router.revoked.get(partition) != revision:
            return
        owner = self._sidecars[self._router.owner_of(partition)]
        told = owner.has_released(PIPELINE, partition, revision)

        def arrived() -> None:
            up = self._router.up
            if told and up and self._router.revoked.get(partition) == revision:
                self._router.hand_over([partition])
                self._publish()
            else:
                self._ask(partition, revision)

        self._world.after(HEARTBEAT_MS, arrived)
