"""Rendering of results as tables, text, JSON and YAML."""
