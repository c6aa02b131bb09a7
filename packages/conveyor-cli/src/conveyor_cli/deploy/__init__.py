"""What runs in a generated deployment: the import of state, and the step before each start."""
