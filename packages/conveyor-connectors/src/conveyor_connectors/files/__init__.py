"""The `files` source and sink."""
