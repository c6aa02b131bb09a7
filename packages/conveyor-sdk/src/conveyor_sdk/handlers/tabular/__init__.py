"""Transforms and sinks whose handlers take tables."""
