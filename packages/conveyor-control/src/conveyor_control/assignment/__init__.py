"""Assign vnodes to nodes, and hand them over without losing state."""
