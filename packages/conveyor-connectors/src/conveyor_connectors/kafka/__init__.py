"""What the `kafka` source and sink are built from."""
