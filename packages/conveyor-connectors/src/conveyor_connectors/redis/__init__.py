"""What the `redis` source and sink are built from."""
