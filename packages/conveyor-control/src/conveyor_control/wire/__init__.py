"""Generated protobuf modules for cluster RPCs. Regenerate them with `nox -s proto`."""
