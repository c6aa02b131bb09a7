"""Compatibility aliases for names that moved to `conveyor_router.testing`."""

from importlib import import_module
from typing import Any

_MOVED = {
    "InProcessRouter": "conveyor_router.testing",
    "router_cluster": "conveyor_router.testing",
}


def __getattr__(name: str) -> Any:
    """Import a moved name. Requires conveyor-router."""
    if name not in _MOVED:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MOVED[name]), name)
