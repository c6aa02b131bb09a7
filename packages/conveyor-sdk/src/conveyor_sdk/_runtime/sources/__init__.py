"""Streaming a source's partitions to the sidecar, within the credit that it grants."""
