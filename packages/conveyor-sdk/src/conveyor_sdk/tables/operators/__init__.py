"""Declared operators that compute on columns: `aggregate`, `deduplicate` and `join`."""
