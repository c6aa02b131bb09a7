"""Redrives some of the dead letters of a simulated world, once each.

Dead letters are on disk, so they survive their sidecar. Each is resent to a sidecar that runs its
stage until it is acknowledged. It is then removed, and the ledger expects another outcome for the
record.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.effects import Redelivered, StoreDeadLetter
from conveyor_sidecar.core.events import Redeliver
from conveyor_sidecar.core.redrive_ids import wrapped
from sidecar_harness.ledger import Ledger
from sidecar_harness.records import checksum, is_large
from sidecar_harness.router import PIPELINE, Router
from sidecar_harness.sidecar import SimSidecar
from sidecar_harness.world import World

_PAUSE_MS = 100
_PATIENCE_MS = 3_000
_DELAYS_MS = (10, _PAUSE_MS, 2_000)
"""Until a redrive: before the record is committed or replayed, or long after."""


@dataclass(slots=True)
class _Letter:
    number: int
    stage: str
    name: str
    frame: Frame
    tries: int = 0
    gone: bool = False


class Redriver:
    """Redrives for all sidecars of a world."""

    def __init__(
        self, world: World, ledger: Ledger, router: Router, sidecars: Mapping[str, SimSidecar]
    ) -> None:
        self._world = world
        self._ledger = ledger
        self._router = router
        self._sidecars = sidecars
        self._letters = 0
        self._asked: dict[int, _Letter] = {}
        self._sent: list[_Letter] = []

    @property
    def busy(self) -> bool:
        """Whether a redrive is in flight."""
        return any(not letter.gone for letter in self._sent)

    def stored(self, effect: StoreDeadLetter, names: list[str]) -> None:
        """Schedule one redrive for the new dead letters of every third record."""
        frame = effect.frame
        if effect.tombstone is not None:
            return
        for place, name in enumerate(names):
            origin = frame.origins[frame.origin_indexes[place]]
            if is_large(name) or checksum(name, "redrive") % 3 or origin.replay_id:
                continue
            self._letters += 1
            again = replace(
                frame.select([place]),
                origins=(wrapped(origin, 2 * self._letters + 1),),
                origin_indexes_column=b"",
                key_hashes_column=b"",
            )
            letter = _Letter(self._letters, effect.instance.stage, name, again)
            self._sent.append(letter)
            self._world.after(self._world.chance.choice(_DELAYS_MS), partial(self._send, letter))

    def answered(self, effect: Redelivered) -> None:
        """Handle a sidecar's response to a redrive."""
        letter = self._asked.pop(effect.request_id)
        if effect.reason:
            self._world.after(_PAUSE_MS, lambda: self._send(letter))
        elif not letter.gone:
            letter.gone = True
            self._ledger.redriven(letter.stage, letter.name)

    def _send(self, letter: _Letter) -> None:
        if letter.gone:
            return
        letter.tries += 1
        runs = self._router.runs(letter.stage)
        sidecar = self._sidecars[runs[letter.tries % len(runs)]]
        if not sidecar.alive:
            self._world.after(_PAUSE_MS, lambda: self._send(letter))
            return
        request_id = 1_000 * letter.number + letter.tries
        self._asked[request_id] = letter
        sidecar.report(Redeliver(request_id, PIPELINE, letter.stage, letter.frame))
        self._world.after(_PATIENCE_MS, lambda: self._look_after(request_id))

    def _look_after(self, request_id: int) -> None:
        """Handle a missing response, because the sidecar may have died."""
        letter = self._asked.get(request_id)
        if letter is not None:
            self._send(letter)
