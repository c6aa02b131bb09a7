"""Cluster-wide checkpoints: barriers, epoch numbers and commit decisions."""
