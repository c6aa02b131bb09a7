"""Versioned archives of large files, and backups of a Raft cluster."""
