"""Carries Conveyor between processes: servers, clients, interceptors, one error table."""

import lazy_loader

__version__ = "0.3.0"

# `__init__.pyi` says where each name is from; its module is imported when the name is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
