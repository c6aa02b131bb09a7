"""The tables and output formats of `conveyor scan`."""
