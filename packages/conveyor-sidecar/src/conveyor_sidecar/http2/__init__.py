"""A minimal client for gRPC streams over plaintext HTTP/2, without the gRPC library."""
