"""The gRPC layer of Conveyor: servers, clients, interceptors and error mapping."""

import lazy_loader

__version__ = "0.4.0"

# Names are declared in `__init__.pyi` and imported on first use.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
