"""The `sqlite` source and sink."""
