"""Links to other sidecars, over gRPC or the stream transport."""
