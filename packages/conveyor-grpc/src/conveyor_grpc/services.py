"""Compatibility aliases for names that moved to conveyor-router."""

from importlib import import_module
from typing import Any

_MOVED = {
    "add_services": "conveyor_router.assembly",
    "ControlPlane": "conveyor_router.control_plane",
    "ControlPlaneOptions": "conveyor_router.control_plane",
}


def __getattr__(name: str) -> Any:
    """Import a moved name. Requires conveyor-router."""
    if name not in _MOVED:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MOVED[name]), name)
