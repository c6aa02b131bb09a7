"""The machinery of the `files` and `delta` sinks."""
