"""Omits events from a seed's run, which is how a failing run is minimized.

Every fault and proposal is an event with a name, a number and its own random stream, so omitting
one does not change the others.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from conveyor_raft.testing.swarm import Knobs


@dataclass(frozen=True, slots=True)
class Without:
    """The omitted events, by name and number, and the disabled fault settings."""

    events: frozenset[tuple[str, int]] = frozenset()
    knobs: frozenset[str] = frozenset()

    def calmed(self, knobs: Knobs) -> Knobs:
        """Return the settings with the omitted ones reset to their defaults."""
        return dataclasses.replace(knobs, **{name: CALM[name] for name in self.knobs})

    def __str__(self) -> str:
        parts = sorted(self.knobs)
        names = sorted({name for name, _ in self.events})
        for name in names:
            numbers = sorted(number for other, number in self.events if other == name)
            parts += [f"{name.replace(' ', '-')}:{span}" for span in _spans(numbers)]
        return ",".join(parts)

    @classmethod
    def parse(cls, text: str) -> Without:
        """Parse the output of `str`.

        Raises:
            ValueError: The text contains an unknown name.
        """
        events, knobs = set(), set()
        for part in filter(None, text.split(",")):
            name, colon, span = part.partition(":")
            if not colon:
                if name not in CALM:
                    raise ValueError(f"there is no {name!r} to leave out")
                knobs.add(name)
                continue
            first, _, last = span.partition("-")
            numbers = range(int(first), int(last or first) + 1)
            events |= {(name.replace("-", " "), number) for number in numbers}
        return cls(frozenset(events), frozenset(knobs))


_SHAPE = {"nodes", "spares", "clock_permille"}
CALM = {
    field.name: field.default
    for field in dataclasses.fields(Knobs)
    if field.default is not dataclasses.MISSING and field.name not in _SHAPE
}
"""The value that disables each fault. The cluster's shape is not included."""


def _spans(numbers: Sequence[int]) -> Iterable[str]:
    """Yield the runs of consecutive numbers in an ascending sequence."""
    first = numbers[0]
    for number, following in zip(numbers, (*numbers[1:], None), strict=True):
        if following != number + 1:
            yield f"{first}-{number}"
            first = following or 0
