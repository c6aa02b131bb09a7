"""Conversions between the lower packages' objects and protobuf messages."""
