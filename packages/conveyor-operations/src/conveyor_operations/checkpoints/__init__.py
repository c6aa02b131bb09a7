"""Take, store and restore checkpoints of a pipeline's positions and transform state."""
