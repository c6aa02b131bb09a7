"""Cluster health checks and the diagnostic report."""
