"""Lanes between instances: links, credit, acknowledgements and deduplication."""
