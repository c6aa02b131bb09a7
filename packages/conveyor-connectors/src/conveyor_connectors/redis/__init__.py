"""The `redis` source and sink."""
