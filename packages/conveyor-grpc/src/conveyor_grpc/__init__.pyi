"""The gRPC layer of Conveyor: servers, clients, interceptors and error mapping."""

from .channel import LeaderChannel
from .errors import ControlError
from .server import Server, ServerOptions

__all__ = ["ControlError", "LeaderChannel", "Server", "ServerOptions"]

__version__: str
