"""Outputs that a transform has routed to its dead letters (`carrier.dead_letter_routes`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from conveyor_sdk.carrier.dead_letter_routes import is_dead_letter, reason_and_detail
from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.events import Failure, FailureKind, Outputs

_HASH_BYTES = 8


def dead_outputs(frame: Frame, routes: Sequence[str]) -> Iterator[tuple[Frame, Failure]]:
    """Yield each such output with its failure."""
    for place, route in enumerate(routes):
        if is_dead_letter(route):
            yield frame.select([place]), Failure(0, FailureKind.REJECT, *reason_and_detail(route))


def live_outputs(frame: Frame, outputs: Outputs) -> tuple[Frame, Outputs]:
    """Return the other outputs, with their routes and key hashes."""
    places = [place for place, route in enumerate(outputs.routes) if not is_dead_letter(route)]
    hashes = [outputs.key_hashes[_HASH_BYTES * one : _HASH_BYTES * (one + 1)] for one in places]
    routes = [outputs.routes[place] for place in places]
    return frame.select(places), replace(outputs, routes=routes, key_hashes=b"".join(hashes))
