"""The asyncio tasks that run a node: they feed the core and carry out its effects."""
