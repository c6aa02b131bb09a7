"""Moves partitions between live readers as the routers do: revoke, wait, grant.

This is not a fault, so without other events no sink may see a duplicate. Readers also join and
leave; a leaving reader stays until it has released all partitions. A revocation may be cancelled at
any time.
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
        router: Revokes and grants partitions.
        sidecars: Report the partitions that they have released.
        publish: Sends a new table to every sidecar.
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
        """Move one partition, or add or remove a reader."""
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
        """Send the owner's heartbeat and process it on arrival."""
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
