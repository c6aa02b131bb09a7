"""`s3_store`: a bucket of S3 or an S3-compatible server, from a URL and the AWS configuration."""

from __future__ import annotations

from datetime import timedelta

from conveyor_control.store.bucket import BucketStore
from conveyor_sdk.s3_access import open_bucket


def s3_store(url: str, *, timeout: float = 10.0) -> BucketStore:
    """Return the store for `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`; both are optional.

    Raises:
        ValueError: the URL or the AWS configuration is invalid, or the endpoint lacks credentials.
    """
    store = open_bucket(url, {"timeout": timedelta(seconds=timeout)}, {"max_retries": 0})
    return BucketStore(store, timeout=timeout)
