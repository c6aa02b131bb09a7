"""The `singer` source."""
