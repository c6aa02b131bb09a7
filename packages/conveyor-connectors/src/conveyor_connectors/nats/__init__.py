"""The `nats` source and sink."""
