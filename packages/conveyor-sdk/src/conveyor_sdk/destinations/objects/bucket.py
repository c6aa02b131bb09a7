"""Objects in a bucket of S3 or an S3-compatible server, through obstore.

A server that ignores the conditions of a put would let two processes commit the same records, so
the first conditional write is preceded by a probe.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

import obstore
from obstore import exceptions

from conveyor_sdk.destinations.error_messages import storage_error_text
from conveyor_sdk.destinations.s3_access import open_bucket

if TYPE_CHECKING:
    from obstore import PutMode
    from obstore.store import RetryConfig, S3Store

RETRIES = 2
"""Retries per request. After that the records wait, and the pipeline's status shows the reason."""
_DENIAL = re.compile(
    r"Error performing (\w+ \S+) .*403 Forbidden: .*?"
    r"<Code>(.*?)</Code>\s*<Message>(.*?)\.?</Message>"
)


class ObjectBucket:
    """An `ObjectStore` in an S3 bucket. It connects on first use.

    Args:
        url: `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`. Only the bucket is required. It may also
            be an open store.

    Raises:
        ValueError: The URL is invalid, or the endpoint's credentials are missing.
    """

    def __init__(self, url: str | S3Store) -> None:
        retries: RetryConfig = {"max_retries": RETRIES, "retry_timeout": timedelta(seconds=10)}
        try:
            self._store = open_bucket(url, {}, retries) if isinstance(url, str) else url
        except exceptions.BaseError as error:
            raise ValueError(f"{storage_error_text(error):.500}") from error
        self._knows_conditions = False

    def read(self, key: str) -> tuple[bytes, str] | None:
        """See `ObjectStore`."""
        with suppress(FileNotFoundError), _faults():
            answer = obstore.get(self._store, key)
            version = answer.meta["e_tag"] or ""
            return bytes(answer.bytes()), version
        return None

    def write(self, key: str, data: bytes) -> None:
        """See `ObjectStore`."""
        # Use one request, because an aborted multipart upload leaves its parts behind.
        with _faults():
            obstore.put(self._store, key, data, use_multipart=False)

    def replace(self, key: str, data: bytes, version: str | None) -> bool:
        """See `ObjectStore`."""
        if not self._knows_conditions:
            self._try_conditions(f"{key}.probe")
        return self._put_if(key, data, version)

    def move(self, key: str, to: str) -> None:
        """Move an object by copying and then deleting it."""
        with suppress(FileNotFoundError), _faults():
            obstore.rename(self._store, key, to)

    def keys(self, folder: str) -> list[str]:
        """See `ObjectStore`."""
        with _faults():
            pages = obstore.list(self._store, folder or None)
            return sorted(found["path"] for page in pages for found in page)

    def remove(self, key: str) -> None:
        """See `ObjectStore`."""
        with suppress(FileNotFoundError), _faults():
            obstore.delete(self._store, key)

    def _try_conditions(self, key: str) -> None:
        self.write(key, b"probe")
        for version, header in ((None, "If-None-Match"), (f'"{"0" * 32}"', "If-Match")):
            if self._put_if(key, b"probe", version):
                raise OSError(
                    f"this server ignores {header} in a put, so rows could be written twice; use "
                    "a server that supports conditional writes"
                )
        self._knows_conditions = True

    def _put_if(self, key: str, data: bytes, version: str | None) -> bool:
        mode: PutMode = "create" if version is None else {"e_tag": version}
        put = partial(obstore.put, self._store, key, data, mode=mode, use_multipart=False)
        with _faults():
            try:
                try:
                    put()
                except exceptions.GenericError:
                    # MinIO closes the connection after a rejected request, and obstore does not
                    # retry a conditional put.
                    put()
            except (exceptions.AlreadyExistsError, exceptions.PreconditionError):
                return False
        return True


@contextmanager
def _faults() -> Iterator[None]:
    """Convert errors to `OSError`. `FileNotFoundError` implies that the bucket exists."""
    try:
        yield
    except FileNotFoundError as error:
        if "NoSuchBucket" in str(error):
            raise OSError("the bucket does not exist; create it") from error
        raise
    except exceptions.BaseError as error:
        text = storage_error_text(error)
        if denial := _DENIAL.search(text):
            request, code, message = denial.groups()
            text = f"403 {code} for {request}: {message}. Check the access key and its permissions"
        raise OSError(f"{text:.500}") from error
