import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_registry.model.problem import Severity
from conveyor_registry.model.secret_references import Reference, check_config, join, split

PASSWORD = Reference("env", "PGPASSWORD")


@pytest.mark.parametrize(
    ("value", "parts"),
    [
        ("${env:PGPASSWORD}", [PASSWORD]),
        ("postgres://app:${env:PGPASSWORD}@db/x", ["postgres://app:", PASSWORD, "@db/x"]),
        ("${file:pg/password}", [Reference("file", "pg/password")]),
        ("${file:.pgpass}${env:PGPASSWORD}", [Reference("file", ".pgpass"), PASSWORD]),
        ("$${env:PGPASSWORD}", ["${env:PGPASSWORD}"]),
        ("$$${env:PGPASSWORD}", ["$", PASSWORD]),
        ("$$$${env:PGPASSWORD}", ["$${env:PGPASSWORD}"]),
        ("a price of 5$$, ${name} and ${name:-x}", ["a price of 5$$, ${name} and ${name:-x}"]),
        ("${env:a b}", ["${env:a b}"]),
        ("", [""]),
    ],
)
def test_a_value_has_texts_and_references(value: str, parts: list[str | Reference]) -> None:
    """A value splits into literals and references; anything that is no reference is literal."""
    assert split(value) == parts


@given(st.lists(st.text("${}env:file").filter(bool) | st.just(PASSWORD), max_size=5))
def test_texts_and_references_come_back(parts: list[str | Reference]) -> None:
    """Joining and splitting never turns literal text into a reference."""
    told = [part for part in split(join(parts)) if part != ""]
    assert "".join(map(repr, told)).count("Reference") == parts.count(PASSWORD)
    assert "".join(map(str, told)) == "".join(map(str, parts))


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ("${env:}", "is not a valid variable reference"),
        ("${env:a b}", r"write \$\$\{env:a b\} for the literal text"),
        ("${env:PGPASSWORD", "unterminated secret reference"),
        ("${env:CONVEYOR_JOIN}", "private to the sidecar"),
        ("${env:conveyor_join}", "private to the sidecar"),
        ("${env:OTEL_EXPORTER_OTLP_HEADERS}", "private to the sidecar"),
        ("${file:}", "not a valid path"),
        ("${file:/etc/passwd}", "not a valid path"),
        ("${file:../identity/key.pem}", "not a valid path"),
        ("${file:pg/../../key.pem}", "not a valid path"),
        ("${file:pg/..data/password}", "not a valid path"),
        ("${file:./password}", "not a valid path"),
        ("${file:pg//password}", "not a valid path"),
        ("${file:pg/password/}", "not a valid path"),
        ("${file:a\0b}", "not a valid path"),
        ("${file:" + "a" * 4096 + "}", "not a valid path"),
    ],
)
def test_what_no_service_is_given(value: str, reason: str) -> None:
    """An invalid reference is rejected with its location, and a sidecar treats it as literal."""
    (problem,) = check_config({"password": value}, ("spec", "config"))
    assert problem.severity is Severity.ERROR
    assert problem.where == "spec.config.password"
    assert re.search(reason, problem.message)
    assert len(problem.message) < 300
    assert not any(isinstance(part, Reference) for part in split(value))


@pytest.mark.parametrize(
    "key", ["password", "PGPASSWORD", "db_password", "apiToken", "client-secret", "api.key"]
)
def test_a_plain_secret_is_worth_a_word(key: str) -> None:
    """A plaintext secret causes a warning that does not repeat the secret."""
    (problem,) = check_config({key: "hunter2"}, ("spec", "config"))
    assert problem.severity is Severity.WARNING
    assert "${env:NAME}" in problem.message
    assert "hunter2" not in str(problem)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("password", "${env:PGPASSWORD}"),
        ("password", ""),
        ("password_file", "/run/secrets/pg"),
        ("max_tokens", "100"),
        ("key", "id"),
        ("url", "postgres://app:${env:PGPASSWORD}@db/x"),
        ("url", "https://example.com:80/x@y"),
    ],
)
def test_what_is_no_plain_secret(key: str, value: str) -> None:
    """References and values that are not secrets cause no warning."""
    assert check_config({key: value}, ("spec", "config")) == []


def test_an_address_with_a_password_is_a_plain_secret() -> None:
    """A URL that contains a password causes a warning under any key."""
    (problem,) = check_config({"url": "postgres://app:hunter2@db/x"}, ("spec", "config"))
    assert "hunter2" not in str(problem)
