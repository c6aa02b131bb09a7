"""Judges canaries, records the verdicts, and reports their state."""
