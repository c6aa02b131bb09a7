"""The encoding of outcomes, which sessions store in order to respond to retries.

Equal outcomes have equal bytes, because snapshots must be identical on all nodes. Fields with
default values are omitted. An outcome of another format version is rejected.
"""

from __future__ import annotations

import json

from pydantic import TypeAdapter, ValidationError

from conveyor_raft.router.outcome import Outcome
from conveyor_raft.router.unreadable import UnknownResult

_VERSION = 1
_CODEC = TypeAdapter(Outcome)


def encode_outcome(outcome: Outcome) -> bytes:
    """Encode an outcome as canonical JSON with a version, omitting default values.

    Raises:
        TypeError: The argument is not an `Outcome`.
    """
    if not isinstance(outcome, Outcome):
        raise TypeError(f"{type(outcome).__name__} is not the outcome of a router command")
    said = _CODEC.dump_python(outcome, mode="json", exclude_defaults=True)
    envelope = {"outcome": said, "version": _VERSION}
    return json.dumps(envelope, sort_keys=True, separators=(",", ":")).encode()


def decode_outcome(data: bytes) -> Outcome:
    """Decode an outcome.

    Raises:
        UnknownResult: The data is not an outcome, or has an unsupported format.
    """
    try:
        envelope = json.loads(data)
        version = envelope["version"]
        if version != _VERSION:
            raise UnknownResult(
                f"the result of a command has version {version!r}, but this release supports "
                f"{_VERSION}; run the release that wrote it"
            )
        outcome = _CODEC.validate_python(envelope["outcome"])
    except (ValidationError, ValueError, KeyError, TypeError) as error:
        if isinstance(error, UnknownResult):
            raise
        raise UnknownResult(f"not the result of a router command: {error}") from error
    if encode_outcome(outcome) != data:
        raise UnknownResult(
            "the result of a command has fields that this release does not support; upgrade this "
            "node"
        )
    return outcome
