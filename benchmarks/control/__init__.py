"""The parts of the router benchmark, and the sidecar clients that generate its load."""
