"""Ready-made sources, transforms and sinks, and the API for writing more."""

import lazy_loader

__version__ = "0.4.0"

# `__init__.pyi` lists the module of each name, which is imported when the name is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
