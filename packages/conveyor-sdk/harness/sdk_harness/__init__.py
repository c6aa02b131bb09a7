"""A simulation that tests the SDK's exactly-once code. See `simulator`."""
