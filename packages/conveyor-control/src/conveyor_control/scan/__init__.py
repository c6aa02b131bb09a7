"""Distributed scans: read a table from all nodes as one stream of Arrow batches."""
