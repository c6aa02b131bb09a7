"""Fault-injecting stores and manual clocks for testing code that uses a store."""
