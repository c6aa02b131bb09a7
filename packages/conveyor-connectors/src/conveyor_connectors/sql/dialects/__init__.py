"""What differs between PostgreSQL, MySQL, SQLite and DuckDB. These modules import drivers."""
