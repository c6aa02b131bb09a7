import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_config import YamlRefused, read_yaml
from conveyor_config.placeholders import literal
from conveyor_registry.model.secret_references import split

ENVIRONMENT = {"HOST": "db-1", "ODD": "x: {y}, 'z' ${HOST}", "EMPTY": ""}


def value(text: str) -> object:
    (document,) = read_yaml(text.encode(), environment=ENVIRONMENT)
    assert isinstance(document.value, dict)
    return document.value["a"]


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ("${HOST}", "db-1"),
        ("'${HOST}:5432'", "db-1:5432"),
        ("${HOST}:5432/${HOST}", "db-1:5432/db-1"),
        ("{b: ${HOST}}", {"b": "db-1"}),
        ("[${HOST}]", ["db-1"]),
        ("|\n  ${HOST}\n", "db-1\n"),
        ("${ODD}", "x: {y}, 'z' ${HOST}"),
        ("${EMPTY}", ""),
        ("${EMPTY:-b}", "b"),
        ("${NONE:-b c}", "b c"),
        ("${NONE:-}", ""),
        ("$$", "$"),
        ("{b: $${HOST}}", {"b": "${HOST}"}),
        ("$$${HOST}", "$db-1"),
        ("$HOST costs 5$", "$HOST costs 5$"),
    ],
)
def test_values_are_filled_in(written: str, read: object) -> None:
    """A variable expands to a single value, whatever characters it contains."""
    assert value(f"a: {written}") == read


def test_all_variables_that_are_missing_are_named() -> None:
    """The error gives the location of the first unset variable and the lines of the others."""
    with pytest.raises(
        YamlRefused, match=r"NONE is not set;.*also not set: OTHER \(line 3\)"
    ) as it:
        read_yaml(b"a: 1\nb: ${NONE}\nc: ${OTHER} ${NONE}\n", "a.yaml", environment={})
    assert (it.value.line, it.value.column) == (2, 4)


@pytest.mark.parametrize("written", ["'${a b}'", "'${secret:HOST}'", "'${}'"])
def test_what_names_no_variable_is_refused(written: str) -> None:
    """A malformed reference is rejected instead of being kept as text."""
    with pytest.raises(YamlRefused, match="is not a valid variable reference; write"):
        value(f"a: {written}")


@pytest.mark.parametrize(
    ("written", "stored"),
    [
        ("${env:PASSWORD}", "${env:PASSWORD}"),
        ("${file:pg/password}", "${file:pg/password}"),
        ("'app:${env:PASSWORD}@${HOST}'", "app:${env:PASSWORD}@db-1"),
        ("$${env:PASSWORD}", "$${env:PASSWORD}"),
        ("$$${env:PASSWORD}", "$$${env:PASSWORD}"),
        ("${env:-b}", "b"),
        ("${INNER}", "$${env:PASSWORD}"),
        ("5$$", "5$"),
    ],
)
def test_references_to_secrets_stay_in_config(written: str, stored: str) -> None:
    """Secret references are left for the sidecar, and a variable's value cannot create one."""
    environment = {**ENVIRONMENT, "INNER": "${env:PASSWORD}"}
    (document,) = read_yaml(f"config: {{a: {written}}}".encode(), environment=environment)
    assert document.value == {"config": {"a": stored}}
    shown = literal(document.value)["config"]["a"]
    (again,) = read_yaml(f"config: {{a: '{shown}'}}".encode(), environment={})
    assert again.value == document.value


def test_references_to_secrets_are_refused_elsewhere_and_without_an_end() -> None:
    """A secret reference outside `config`, or an unterminated one, is rejected."""
    with pytest.raises(YamlRefused, match="only in `config`"):
        value("a: ${env:HOST}")
    with pytest.raises(YamlRefused, match="unterminated secret reference") as refused:
        read_yaml(b"config:\n  a: ${env:HOST", environment={})
    assert refused.value.line == 2


def test_references_stay_in_the_way_to_an_endpoint_also_when_it_is_shown() -> None:
    text = b"spec: {tls: {ca: ${file:a/ca.pem}}, token: ${env:TOKEN}}"
    (document,) = read_yaml(text, environment={})
    written = {"spec": {"tls": {"ca": "${file:a/ca.pem}"}, "token": "${env:TOKEN}"}}
    assert document.value == literal(written) == written


def test_without_an_environment_nothing_is_filled_in() -> None:
    """Without an environment, as for settings files, placeholders are not expanded."""
    assert read_yaml(b"a: '${HOST} $$'")[0].value == {"a": "${HOST} $$"}


@given(st.text("${}aHOST:-x"))
def test_what_is_shown_means_the_same_when_it_is_applied(text: str) -> None:
    """The output of `conveyor get documents -o yaml` can be applied unchanged."""
    written = "'" + literal({"a": [text]})["a"][0] + "'"
    assert value(f"a: {written}") == text


@given(st.text("${}env:A"))
def test_a_config_that_is_shown_means_the_same_when_it_is_applied(text: str) -> None:
    """A printed `config` keeps its meaning when applied, including its secret references."""
    written = literal({"config": {"a": text}})["config"]["a"]
    (document,) = read_yaml(f"config:\n  a: '{written}'".encode(), environment={})
    assert isinstance(document.value, dict)
    config = document.value["config"]
    assert isinstance(config, dict)
    assert split(str(config["a"] or "")) == split(text)
