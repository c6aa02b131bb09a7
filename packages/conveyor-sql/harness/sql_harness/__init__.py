"""Test support for SQL stages: direct calls, and random queries compared with DuckDB."""
