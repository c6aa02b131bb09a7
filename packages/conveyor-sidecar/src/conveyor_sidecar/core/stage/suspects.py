"""Records suspected of crashing a service; `service_process` explains their isolation."""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import groupby, pairwise

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.stage.quarantine import fingerprint
from conveyor_sidecar.core.table import InstanceKey

SUSPECTS_MAX = 10_000
"""The maximum number of suspects that are kept from closed instances."""


@dataclass(frozen=True, slots=True, eq=False)
class Suspicion:
    """The evidence against records whose process crashed while it held them.

    Attributes:
        answered: How many calls the process had responded to when they came under suspicion.
        deaths_alone: The number of crashes while the process held only these records.
        is_poison: Whether one of them is certainly the cause.
        renewed: Whether their last call ended in a crash, as opposed to starting after one.
    """

    answered: int
    deaths_alone: int = 0
    is_poison: bool = False
    renewed: bool = True

    def of_part(self) -> Suspicion:
        """Return the suspicion for a subset of the records, which has no crash of its own."""
        return replace(self, deaths_alone=0, is_poison=False)


class Suspects:
    """The suspects of closed instances, by stage and fingerprint.

    They are kept until their service has responded for them. A record may occur more than once,
    because rereading a source gives it a new ID but the same content.
    """

    def __init__(self) -> None:
        self._known: dict[tuple[str, str, bytes], Suspicion] = {}
        self._sizes: set[int] = set()

    @property
    def present(self) -> bool:
        """Whether there are any suspects."""
        return bool(self._known)

    def remember(self, instance: InstanceKey, frame: Frame, suspicion: Suspicion) -> None:
        """Keep the suspicion of records that will be redelivered; of two copies, the stronger."""
        for key in _keys(instance, frame):
            known = self._known.get(key)
            if known is None or known.deaths_alone <= suspicion.deaths_alone:
                self._known[key] = suspicion
        self._sizes.update(frame.lengths)
        while len(self._known) > SUSPECTS_MAX:
            del self._known[next(iter(self._known))]

    def clear(self, instance: InstanceKey, frame: Frame) -> None:
        """Clear the records that the service has responded for."""
        for key in _keys(instance, frame):
            self._known.pop(key, None)
        if not self._known:
            self._sizes.clear()

    def among(self, instance: InstanceKey, frame: Frame) -> list[tuple[Suspicion | None, int]]:
        """Return a frame's records as runs of (suspicion, count); empty if none is suspect."""
        if not self._known or self._sizes.isdisjoint(frame.lengths):
            return []
        found = [
            self._known.get(_key(instance, frame.body[start:end]))
            if end - start in self._sizes
            else None
            for start, end in pairwise(frame.starts())
        ]
        runs = [(suspicion, len(list(run))) for suspicion, run in groupby(found)]
        return [] if runs == [(None, frame.count)] else runs


def _keys(instance: InstanceKey, frame: Frame) -> list[tuple[str, str, bytes]]:
    return [_key(instance, frame.body[start:end]) for start, end in pairwise(frame.starts())]


def _key(instance: InstanceKey, record: bytes) -> tuple[str, str, bytes]:
    """Identify a record by its content, since rereading it changes its ID."""
    return instance.pipeline, instance.stage, fingerprint(record)
