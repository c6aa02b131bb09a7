"""Helpers for asyncio and processes that do not depend on Raft."""
