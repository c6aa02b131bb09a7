"""State that a transform keeps between records: values, lists, maps, windows, timers, joins."""

import lazy_loader

# `__init__.pyi` lists the names. Each module is imported when one of its names is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
