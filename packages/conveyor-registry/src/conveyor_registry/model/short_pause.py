"""Pauses that expire automatically, in case the command that paused a pipeline is killed.

The pipeline is disabled, and a label on its document gives the duration in seconds and the holder
of the pause. The duration counts from the time at which the routers recorded the change, on their
clocks. A holder that needs more time rewrites the label. Routers of earlier releases ignore the
label and leave the pipeline paused.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

LABEL = "conveyor/paused-for"


def label_text(seconds: int, holder: str, renewed: int = 0) -> str:
    """Return the label value. `renewed` makes each renewal differ, so that it is recorded."""
    return f"{seconds} s for {holder} {renewed}"


def holder_of(labels: Mapping[str, str]) -> str:
    """Return the holder of the pause, or an empty string if the labels name none."""
    return labels.get(LABEL, "").partition(" for ")[2].rpartition(" ")[0]


def seconds_of(labels: Mapping[str, str]) -> int | None:
    """Return the duration of the pause in seconds, or None if it does not expire."""
    number = labels.get(LABEL, "").partition(" ")[0]
    return int(number) if number.isdecimal() else None


def switched(document: Mapping[str, Any], *, enabled: bool, pause: str = "") -> dict[str, Any]:
    """Return a copy of a pipeline's plain document that is enabled or disabled.

    Args:
        document: The current document.
        enabled: Whether the pipeline should run.
        pause: A value from `label_text`, or an empty string for a pause that does not expire.
    """
    metadata = document["metadata"]
    labels = {key: text for key, text in metadata.get("labels", {}).items() if key != LABEL}
    if pause:
        labels[LABEL] = pause
    spec = {**document["spec"], "enabled": enabled}
    return {**document, "metadata": {**metadata, "labels": labels}, "spec": spec}
