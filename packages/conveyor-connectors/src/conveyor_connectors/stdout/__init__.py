"""The `stdout` sink."""
