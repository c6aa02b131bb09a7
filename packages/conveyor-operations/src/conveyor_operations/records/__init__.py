"""Explain what became of a source record."""
