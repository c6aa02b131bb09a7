"""Service registry, consumer groups, load balancing and pipeline planning on Raft."""

import lazy_loader

__version__ = "0.4.0"

# `__init__.pyi` maps each name to its module, which is imported when the name is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
