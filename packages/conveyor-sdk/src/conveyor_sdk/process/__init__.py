"""Process-level support that the SDK shares with the sidecar, the router and the CLI."""
