"""Secrets are removed in the forms in which drivers repeat them."""

import json
from urllib.parse import quote

import pytest

from conveyor_sdk.process.redaction import Redactor

SECRET = 'p@ss "wörd\\'


@pytest.mark.parametrize(
    ("secret", "text", "expected"),
    [
        (SECRET, f"a {SECRET} b", "a *** b"),
        (SECRET, json.dumps(SECRET), '"***"'),
        (SECRET, repr(SECRET.encode()), "b'***'"),
        (SECRET, f"pg://ann:{quote(SECRET, safe='')}@db", "pg://ann:***@db"),
        ("pg://ann:p%40ss@db", "password p@ss is wrong", "password *** is wrong"),
        ("BEGIN KEY\nMIIEvQ\nEND KEY", "bad line MIIEvQ", "bad line ***"),
        ("on", "connection", "connection"),
        ("", "connection", "connection"),
    ],
)
def test_forms(secret: str, text: str, expected: str) -> None:
    assert Redactor([secret])(text) == expected
