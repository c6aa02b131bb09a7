"""The sending side of an instance: routing to edges, queueing, and slow consumers."""
