"""Immutable, validated models of pipelines and services.

This package performs no I/O and reads no clock. `conveyor_config` parses YAML into these models,
the router validates them before it proposes them to Raft, and the planner and the sidecars parse
them from their canonical bytes.
"""

import lazy_loader

# `__init__.pyi` maps each name to its module, which is imported when the name is first used.
__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
