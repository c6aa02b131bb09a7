"""The entry point of the simulator, whose code ships with the source in `harness/`."""
