"""Typed clients for the routers' and sidecars' services. They can share a `LeaderChannel`."""

import lazy_loader

# Names are declared in `__init__.pyi` and imported on first use.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
