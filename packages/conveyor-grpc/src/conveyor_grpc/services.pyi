"""Compatibility aliases for names that moved to conveyor-router."""

from conveyor_router.assembly import add_services as add_services
from conveyor_router.control_plane import ControlPlane as ControlPlane
from conveyor_router.control_plane import ControlPlaneOptions as ControlPlaneOptions
