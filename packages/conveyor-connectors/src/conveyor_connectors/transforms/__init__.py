"""The built-in transform connectors, one module each."""
