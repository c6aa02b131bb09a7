"""Keyed state: values, lists and maps."""
