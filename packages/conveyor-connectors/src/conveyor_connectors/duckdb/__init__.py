"""The `duckdb` source and sink."""
