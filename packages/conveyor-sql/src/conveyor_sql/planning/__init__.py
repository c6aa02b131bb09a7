"""Decides from a parsed query what state it needs and when its results are final."""
