"""Local services: calls, source streams, lookups, pushes and liveness."""
