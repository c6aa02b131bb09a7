"""Communication between nodes: the `RaftTransport` protocol and its implementations."""
