"""Typed clients for the routers' and sidecars' services. They can share a `LeaderChannel`."""

from .accounts import AccountsClient
from .checkpoint import CheckpointClient
from .dead_letters import DeadLettersClient
from .registry import RegistryClient
from .router_admin import RouterAdminClient
from .settings import SettingsClient
from .sidecar import SidecarClient
from .taps import TapsClient

__all__ = [
    "AccountsClient",
    "CheckpointClient",
    "DeadLettersClient",
    "RegistryClient",
    "RouterAdminClient",
    "SettingsClient",
    "SidecarClient",
    "TapsClient",
]
