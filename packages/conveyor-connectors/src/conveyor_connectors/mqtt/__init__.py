"""The `mqtt` source and sink."""
