"""Carries Conveyor between processes: servers, clients, interceptors, one error table."""

from .channel import LeaderChannel
from .errors import ControlError
from .server import Server, ServerOptions

__all__ = ["ControlError", "LeaderChannel", "Server", "ServerOptions"]

__version__: str
