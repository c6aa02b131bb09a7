"""SQL stages: DuckDB queries over streams. Declare one with `conveyor_sdk.tables.sql`."""

__version__ = "0.4.0"
