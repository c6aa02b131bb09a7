"""The reader of JSON lines."""
