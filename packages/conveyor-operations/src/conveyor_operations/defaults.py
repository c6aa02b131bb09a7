"""Connection defaults, which the command line shares. This module imports nothing."""

DEFAULT_ENDPOINT = "localhost:50051"
DEFAULT_TIMEOUT_S = 10.0
ENDPOINT_VARIABLE = "CONVEYOR_ENDPOINT"
