"""Open an S3 or S3-compatible bucket from a URL and the AWS configuration."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING

from conveyor_control.store.bucket import BucketStore
from conveyor_sdk.destinations.s3_access import open_bucket

if TYPE_CHECKING:
    from obstore.store import ClientConfig


def s3_store(url: str, *, timeout: float = 10.0) -> BucketStore:
    """Return the store for `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`; both are optional.

    Raises:
        ValueError: the URL or the AWS configuration is invalid, or the endpoint lacks credentials.
    """
    options: ClientConfig = {"timeout": timedelta(seconds=timeout)}
    store = open_bucket(url, options, {"max_retries": 0})
    # A put that meets a closed connection has an unknown outcome, and MinIO closes the connection
    # without notice after it rejects a conditional put. So each put gets a new connection.
    writer = open_bucket(url, {**options, "pool_max_idle_per_host": "0"}, {"max_retries": 0})
    return BucketStore(store, timeout=timeout, writer=writer)
