"""The simulated world in which the SDK's own exactly-once code is tried; see `simulator`."""
