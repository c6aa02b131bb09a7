"""The environment variables that a project's processes inherit."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

_KEPT = ("CONVEYOR_ENDPOINT", "CONVEYOR_SECRETS_DIR")
_FOR_SERVICES = ("CONVEYOR_STATE", "CONVEYOR_PROCESSES", "CONVEYOR_SECRETS_DIR")
_MEMBERSHIP = tuple(
    f"CONVEYOR_{name}" for name in ("ADVERTISE_", "CLUSTER__", "JOIN", "PEERS", "SECURITY__")
)
_GENERIC = frozenset({"ADVERTISE_ADDRESS", "METRICS_PORT", "WORKERS"})
"""Sidecar settings whose names an application may use for its own purposes."""


@contextmanager
def project_environment(
    dotenv: Mapping[str, str], *, keeps_settings: bool
) -> Iterator[frozenset[str]]:
    """Add `.env` to this process's environment, and remove what is meant for a real cluster.

    Args:
        dotenv: The variables in `.env`. Those that are already set take precedence.
        keeps_settings: Whether router and sidecar settings apply. A development router, for
            example, must not write to a cluster's backup location.

    Yields:
        The variables that the sidecar must not inherit.
    """

    def usable(variables: Mapping[str, str], kept: tuple[str, ...]) -> dict[str, str]:
        removed = _MEMBERSHIP if keeps_settings else "CONVEYOR_"
        return {k: v for k, v in variables.items() if k in kept or not k.startswith(removed)}

    original = dict(os.environ)
    os.environ.clear()
    os.environ.update(usable(dotenv, _FOR_SERVICES) | usable(original, _KEPT))
    try:
        yield _GENERIC - original.keys()
    finally:
        os.environ.clear()
        os.environ.update(original)
