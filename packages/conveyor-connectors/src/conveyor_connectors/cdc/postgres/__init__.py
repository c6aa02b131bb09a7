"""Logical replication from PostgreSQL."""
