"""Suggest a manifest for a project without one: a chain of source, transforms and sink."""

from __future__ import annotations

import re
from collections.abc import Sequence


def proposed(name: str, services: Sequence[tuple[str, str]]) -> str:
    """Return a manifest that connects the services in order.

    Args:
        name: The basis for the pipeline's name.
        services: The kind and name of each service. A push source has the kind `source.push`. Only
            the first source and the first sink are used.

    Returns:
        The manifest, or an empty string if there is no source or no sink.
    """
    named = {
        kind: [name for one, name in services if one.partition(".")[0] == kind]
        for kind in ("source", "transform", "sink")
    }
    if not named["source"] or not named["sink"]:
        return ""
    steps = f"steps: [{', '.join(named['transform'])}], " if named["transform"] else ""
    return (
        "apiVersion: conveyor/v1\n"
        "kind: Pipeline\n"
        f"metadata: {{name: {pipeline_name(name)}}}\n"
        f"spec: {{source: {named['source'][0]}, {steps}sink: {named['sink'][0]}}}\n"
    )


def pipeline_name(text: str) -> str:
    """Convert any text into a valid pipeline name."""
    return re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-")[:63].strip("-") or "pipeline"
