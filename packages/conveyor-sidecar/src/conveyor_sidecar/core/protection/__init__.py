"""Protects a failing service and its records: circuit breaker, retry budget and slow start."""
