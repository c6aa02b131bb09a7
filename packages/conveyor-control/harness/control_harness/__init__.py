"""Seeded scenarios and other tools that only the tests of conveyor-control use."""
