"""Conversion between Python values and record payloads."""
