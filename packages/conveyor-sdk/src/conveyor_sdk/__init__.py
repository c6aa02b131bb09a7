"""Write Conveyor services in Python: sources, transforms, lookups and sinks, in ten lines each."""

import lazy_loader

import conveyor_sdk.process.forks  # noqa: F401 - before anything that imports gRPC

__version__ = "0.3.0"

# `__init__.pyi` says where each name is from; its module is imported when the name is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
