"""Write Conveyor services in Python: sources, transforms, lookups and sinks."""

import lazy_loader

import conveyor_sdk.process.forks  # noqa: F401 - must precede every import of gRPC

__version__ = "0.4.0"

# `__init__.pyi` lists the names. Each module is imported when one of its names is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
