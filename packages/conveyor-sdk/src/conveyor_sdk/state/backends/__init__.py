"""How state is stored and cached in SQLite and PostgreSQL."""
