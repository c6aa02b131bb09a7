"""Compares SQL stages with one DuckDB query over the whole input, on generated cases."""
