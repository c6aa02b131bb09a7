"""The record IDs of redriven records.

A service must see a redriven record under its original ID, or it could not tell that a replay has
already processed it. Sidecars must not, because they would treat it as a duplicate of the delivery
that was dead-lettered. The record therefore travels under a separate origin that wraps the original
one, with its original offset and path, and the sidecar unwraps it when it calls a service.
"""

from __future__ import annotations

from dataclasses import replace

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin, first_id
from conveyor_sdk.carrier.progress import CallProgress
from conveyor_sidecar.core.acked_marks import paths_of
from conveyor_sidecar.core.effects import CallService

_WRAPPER = "dead-letters/"
"""The prefix of the wrapping origin's stage. A real stage's ID has no slash."""


def wrapped(original: Origin, replay_id: int) -> Origin:
    """Return the origin under which one dead letter is redriven; `replay_id` is odd."""
    stage = f"{_WRAPPER}{original.term}/{original.stage}"
    return Origin(original.pipeline, stage, original.partition, replay_id)


def unwrapped(origin: Origin) -> Origin:
    """Return a redriven record's original origin, and any other origin unchanged."""
    if not origin.replay_id or not origin.stage.startswith(_WRAPPER):
        return origin
    term, _, stage = origin.stage.removeprefix(_WRAPPER).partition("/")
    if not term.isdecimal():
        return origin
    return Origin(origin.pipeline, stage, origin.partition, term=int(term))


def service_frame(call: CallService) -> Frame:
    """Return a call's records under the IDs that its service must see.

    A transactional service without commit marks gets the wrapping origin, because it ignores all
    original IDs below a mark.
    """
    frame = call.frame
    for origin in frame.origins:
        if origin.replay_id and (call.commit_marks is not None or not call.stable):
            return replace(frame, origins=tuple(map(unwrapped, frame.origins)))
    return frame


def call_progress(call: CallService) -> CallProgress | None:
    """Return a call's `progress` field, or None if its service does not support it."""
    if call.commit_marks is None:
        return None
    frame = call.frame
    originals = [unwrapped(origin) for origin in frame.origins]
    paths: dict[Origin, set[int]] = {}
    for index, path in paths_of(frame):
        paths.setdefault(originals[index], set()).add(path)
    redriven: set[int] = set()
    if originals != list(frame.origins):
        for index, offset, path in zip(
            frame.origin_indexes, frame.offsets, frame.paths, strict=True
        ):
            if originals[index] != frame.origins[index]:
                redriven.add(first_id(originals[index], path) + offset)
    return CallProgress(call.commit_marks, {one: sorted(paths[one]) for one in paths}, redriven)
