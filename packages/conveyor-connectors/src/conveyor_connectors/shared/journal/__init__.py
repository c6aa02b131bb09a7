"""The durable state of a source that does not fit in its position."""
