"""Tools for the data directory of a stopped node: inspect, verify, recover, restore."""
