"""The `schedule` source."""
