"""Kafka topics as a destination, written in Kafka transactions."""
