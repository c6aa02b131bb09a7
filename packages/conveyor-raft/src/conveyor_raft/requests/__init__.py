"""Pending proposals, reads and membership changes, from submission to result."""
