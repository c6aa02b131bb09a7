"""Cluster membership and per-node key-value state, spread by gossip over UDP."""
