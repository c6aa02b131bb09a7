"""The implementation of the `mqtt` source and sink."""
