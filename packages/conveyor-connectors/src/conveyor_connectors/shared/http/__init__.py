"""The HTTP client of the `http` connectors and of the schema registry."""
