"""The syntax of a location for scheduled checkpoints, in manifests and router settings."""

import re
from typing import Annotated

from pydantic import AfterValidator, Field, WithJsonSchema

_OPTION = r"(?:endpoint=https?://|region=)[^&#@\s]+"
_BUCKET = rf"s3://[^/?#@:\s]+(?:/[^?#]*)?(?:\?{_OPTION}(?:&{_OPTION})?)?"
_DIRECTORY = r"[^~:\s][^:]*"
_PATTERN = f"^(?:{_BUCKET}|{_DIRECTORY})$"


def _check_location(text: str) -> str:
    if not (text.isprintable() and re.fullmatch(_PATTERN, text)):
        raise ValueError(
            "must be s3://BUCKET/PREFIX, optionally with ?endpoint=URL&region=NAME but without"
            " credentials, or a directory without a colon or a leading ~"
        )
    return text


CheckpointLocation = Annotated[
    str,
    Field(min_length=1, max_length=2_048),
    AfterValidator(_check_location),
    WithJsonSchema(
        {"type": ["string", "number", "boolean"], "pattern": _PATTERN, "maxLength": 2_048}
    ),
]
