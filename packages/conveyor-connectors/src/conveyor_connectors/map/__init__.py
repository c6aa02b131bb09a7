"""The `map` transform."""
