"""Sinks and transforms whose handlers run inside a transaction, for exactly-once effects."""
