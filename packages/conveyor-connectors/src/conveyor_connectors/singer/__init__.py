"""Runs Singer taps for the `singer` source."""
