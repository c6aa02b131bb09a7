"""The conformance scenarios, by kind of connector."""
