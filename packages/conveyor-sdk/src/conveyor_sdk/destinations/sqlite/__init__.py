"""SQLite as a destination and as a state store."""
