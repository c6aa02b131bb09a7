"""What the `nats` source and sink are built from."""
