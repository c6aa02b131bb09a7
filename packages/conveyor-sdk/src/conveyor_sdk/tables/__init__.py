"""Tables: rows in Arrow format, and operators that compute on their columns."""

import lazy_loader

from conveyor_sdk.tables.missing_extra import naming_extra

# `__init__.pyi` lists the names. Each module is imported when one of its names is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
__getattr__ = naming_extra(__getattr__)
