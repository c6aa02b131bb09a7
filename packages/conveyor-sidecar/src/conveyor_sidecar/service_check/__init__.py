"""Tests a service against the wire contract, for `conveyor check-service`.

The checks are in this package so that they can use the sidecar's own validation of responses.
"""
