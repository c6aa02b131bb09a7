"""The `kafka` source and sink."""
