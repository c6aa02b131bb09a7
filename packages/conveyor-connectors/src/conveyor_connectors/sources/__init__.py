"""The built-in source connectors, one module each."""
