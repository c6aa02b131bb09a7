"""Reading and replacing a stage's state for a checkpoint."""
