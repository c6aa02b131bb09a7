"""Reads a table incrementally."""
