"""Generated protobuf modules of the Raft protocol. Regenerate them with `nox -s proto`."""
