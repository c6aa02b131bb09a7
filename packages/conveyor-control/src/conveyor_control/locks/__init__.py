"""Named locks and elections, each of which is a leader lease under its own prefix."""
