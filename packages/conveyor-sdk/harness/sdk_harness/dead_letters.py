"""The dead letters of a simulated world, and which offsets were acknowledged without one."""

from __future__ import annotations

from typing import NamedTuple

from conveyor_sdk.destinations.deduplication.written_runs import runs_of
from sdk_harness.laws import Source
from sdk_harness.stages import Delivery, Parcel


class Letter(NamedTuple):
    """A record that did not get through a stage."""

    stage: str
    parcel: Parcel


class DeadLetters:
    """A letter stays until a redrive of it is acknowledged. One record may have several.

    Attributes:
        stored: The letters.
        sources: The records that have ever had one.
    """

    def __init__(self) -> None:
        self.stored: list[Letter] = []
        self.sources: set[Source] = set()
        self._redrives: dict[Delivery, Letter] = {}
        self._is_complete: dict[Source, bool] = {}

    def add(self, stage: str, parcel: Parcel) -> None:
        """Store a letter."""
        self.stored.append(Letter(stage, parcel))
        self.sources.add(parcel.delivery.source)
        parcel.delivery.has_dead_letter = True

    def redrive(self, letter: Letter) -> Parcel:
        """Return the record of a letter as a new delivery."""
        delivery = Delivery(letter.parcel.delivery.source, is_redrive=True)
        self._redrives[delivery] = letter
        return letter.parcel._replace(delivery=delivery)

    def acknowledged(self, delivery: Delivery) -> None:
        """Nothing of a delivery is in flight any more."""
        if not delivery.is_redrive:
            self._is_complete.setdefault(delivery.source, not delivery.has_dead_letter)
        elif (letter := self._redrives.pop(delivery)) in self.stored:
            self.stored.remove(letter)

    def complete(self, partition: str, committed: int) -> list[tuple[int, int]]:
        """Return the ranges of a commit mark."""
        return [*runs_of([one for one in range(committed) if self._is_complete[partition, one]])]
