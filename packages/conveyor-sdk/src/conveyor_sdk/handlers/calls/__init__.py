"""One call from a sidecar to a handler: its records, its deadline and its failures."""
