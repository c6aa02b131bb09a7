"""Typed clients for the routers' and sidecars' services. They can share a `LeaderChannel`."""

from .accounts import AccountsClient
from .checkpoint import CheckpointClient
from .connector_checks import ConnectorChecksClient
from .dead_letters import DeadLettersClient
from .registry import RegistryClient
from .router_admin import RouterAdminClient
from .settings import SettingsClient
from .sidecar import SidecarClient
from .stage_logs import StageLogsClient
from .taps import TapsClient

__all__ = [
    "AccountsClient",
    "CheckpointClient",
    "ConnectorChecksClient",
    "DeadLettersClient",
    "RegistryClient",
    "RouterAdminClient",
    "SettingsClient",
    "SidecarClient",
    "StageLogsClient",
    "TapsClient",
]
