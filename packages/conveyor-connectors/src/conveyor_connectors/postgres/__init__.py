"""The `postgres` source and sink, and the `postgres-cdc` source."""
