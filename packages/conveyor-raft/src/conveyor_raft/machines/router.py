"""An alias of `conveyor_raft.router`, kept for compatibility."""

from conveyor_raft.router import *  # noqa: F403
from conveyor_raft.router import __all__ as __all__  # noqa: PLC0414
