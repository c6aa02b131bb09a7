"""The built-in sink connectors, one module each."""
