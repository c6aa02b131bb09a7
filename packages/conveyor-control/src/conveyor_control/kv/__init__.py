"""Per-node key-value slots that all other nodes can read."""
