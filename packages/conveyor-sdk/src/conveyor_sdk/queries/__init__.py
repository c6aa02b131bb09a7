"""SQL stages: DuckDB queries over streams."""
