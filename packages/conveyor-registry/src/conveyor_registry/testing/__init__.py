"""Test doubles for code that uses the registry, verified by contract tests."""

from conveyor_registry.testing.in_process import InProcessRaft

__all__ = ["InProcessRaft"]
