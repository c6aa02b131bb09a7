"""Backups: the file format, a node's backup directory, restores and the gRPC service."""
