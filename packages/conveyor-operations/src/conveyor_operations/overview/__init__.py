"""Collect and interpret the cluster's status, for the command line and the dashboard."""
