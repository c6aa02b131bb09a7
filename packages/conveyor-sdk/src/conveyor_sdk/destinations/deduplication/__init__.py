"""Deduplication records: which input records a stage has already committed."""
