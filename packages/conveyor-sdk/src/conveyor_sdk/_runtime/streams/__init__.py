"""Serving calls over the stream transport, the faster alternative to gRPC."""
