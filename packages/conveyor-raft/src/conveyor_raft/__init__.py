"""A Raft library for asyncio: sans-I/O core, durable SQLite log, gRPC transport.

Start with `RaftNode`, `RaftConfig` and `StateMachine`. The modules at the root of the package hold
the public API, and each subpackage describes its job in its own docstring.
"""

import lazy_loader

__version__ = "0.4.0"

# `__init__.pyi` maps each name to its module, which is imported when the name is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
