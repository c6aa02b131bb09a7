"""Load manifests for a command that applies them, and check the configs of their connectors.

The connectors' models are slow to import, so they are loaded only for manifests that name one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

from conveyor_config import Manifests, ManifestsRefused, load_manifests
from conveyor_operations.pipelines.applying import invalid_manifests, read_manifests


def load_checked(paths: Iterable[str | Path]) -> Manifests:
    """Like `load_manifests`, but also check the configs of connectors."""
    return _checked(load_manifests(paths))


def read_checked(paths: Sequence[str | Path]) -> Manifests:
    """Like `read_manifests`, but also check the configs of connectors."""
    try:
        return _checked(read_manifests(paths))
    except ManifestsRefused as error:
        raise invalid_manifests(error) from None


def connectors_in(manifests: Manifests) -> set[tuple[str, str]]:
    """Return the name and the lower-case kind of each connector that the manifests name."""
    stages = (stage for pipeline in manifests.pipelines for stage in pipeline.stages)
    named = [
        *((stage.connector(), stage.kind) for stage in stages),
        *((document.spec.connector, document.kind) for document in manifests.services),
    ]
    return {(name, kind.lower()) for name, kind in named if name}


def _checked(manifests: Manifests) -> Manifests:
    if not connectors_in(manifests):
        return manifests
    from conveyor_cli.connectors.config_checks import checked  # noqa: PLC0415

    return checked(manifests)
