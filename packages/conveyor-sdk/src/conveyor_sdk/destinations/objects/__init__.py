"""Immutable objects in an S3 bucket or a directory as a destination."""
