"""Durable storage of the log, the vote and snapshots, in SQLite or in memory."""
