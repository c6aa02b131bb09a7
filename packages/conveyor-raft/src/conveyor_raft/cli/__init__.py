"""The `conveyor-raft` command for operators. It requires the `cli` extra."""
