"""The routers' state machine: registrations, pipelines, assignments and source positions.

Do not reword rejection messages or reasons in this package. Sessions and records store them in the
replicated state, which must be identical on routers of different releases.
"""

import lazy_loader

# `__init__.pyi` maps each name to its module, which is imported when the name is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
