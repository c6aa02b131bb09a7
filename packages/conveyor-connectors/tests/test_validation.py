"""Errors in a config have a path, and never contain a secret."""

from typing import Annotated, Literal

import pytest
from pydantic import AfterValidator, Field

from conveyor_connectors import Connector, ConnectorType, Count, Secret, Settings
from conveyor_connectors.http.sink import HttpSink
from conveyor_connectors.map.transform import Map
from conveyor_connectors.validation import check_written, parse_config
from conveyor_registry.model.nested_config import flatten
from conveyor_registry.model.problem import DocumentRefused

SECRET = "Xq7hunter2Zk"


def _quotes_a_part(text):
    raise ValueError(f"bad start {text[:8].upper()}")


class Login(Settings):
    type: Literal["login"]
    password: Secret


class Anonymous(Settings):
    type: Literal["anonymous"]


class Sample(Connector):
    connector_type = ConnectorType("sample", "sink")

    auth: Annotated[Login | Anonymous, Field(discriminator="type")] | None = None
    keys: tuple[Secret, ...] = ()
    named_keys: dict[str, Secret] = Field(default_factory=dict)
    port: Count = 1
    mode: Literal["append", "upsert"] = "append"
    picky: Annotated[str, AfterValidator(_quotes_a_part)] = ""

    def build(self, stage):
        raise NotImplementedError


def refused(model, written, value=SECRET):
    written = flatten(written)
    flat = {key: text.replace("${env:X}", value) for key, text in written.items()}
    with pytest.raises(DocumentRefused) as caught:
        parse_config(model, flat, written=written)
    assert caught.value.__context__ is None
    return {problem.where: problem.text for problem in caught.value.problems}


def found(model, written):
    return {problem.where: problem.text for problem in check_written(model, flatten(written))}


def test_references_are_replaced_by_their_values():
    written = {"/keys/0": "${env:X}", "port": "${file:port}"}
    config = parse_config(Sample, {"/keys/0": SECRET, "port": "5"}, written=written)
    assert (config.keys[0].get_secret_value(), config.port) == (SECRET, 5)


@pytest.mark.parametrize("check", [refused, found])
def test_a_secret_in_plain_text_is_rejected_at_any_depth_along_with_other_errors(check):
    config = {
        "auth": {"type": "login", "password": SECRET},
        "keys": ["${env:X}", SECRET, "$${env:X}"],
        "namedKeys": {"7": SECRET},
        "port": "many",
    }
    problems = check(Sample, config)
    assert set(problems) == {"auth.password", "keys[1]", "keys[2]", "namedKeys.7", "port"}
    assert "must be a secret reference" in problems["auth.password"]
    assert SECRET not in str(problems)


def test_a_python_name_is_not_a_way_around_the_check():
    assert refused(Sample, {"named_keys": {"a": SECRET}}) == {
        "named_keys": "unknown key 'named_keys' (did you mean 'namedKeys'?)"
    }


@pytest.mark.parametrize("value", [SECRET, SECRET * 50, f"'\n{SECRET}\\", f"upsert{SECRET[:3]}"])
@pytest.mark.parametrize("key", ["port", "mode", "picky"])
def test_a_message_names_the_reference_instead_of_the_value(key, value):
    message = refused(Sample, {key: "${env:X}"}, value)[key]
    assert "${env:X}" in message
    assert "xq7" not in message.lower()


def test_a_library_that_quotes_part_of_a_url_reveals_nothing():
    message = refused(HttpSink, {"url": "https://user:${env:X}@api"}, f"{SECRET}/more")["url"]
    assert "check the secret" in message
    assert SECRET not in message


def test_a_reason_that_reveals_nothing_is_kept():
    assert refused(Sample, {"port": "${env:X}"}) == {"port": "${env:X} is not a whole number"}


def test_values_with_references_are_deferred_but_their_keys_are_not():
    assert found(HttpSink, {"url": "${env:URL}/events", "batchSize": "${env:SIZE}"}) == {}
    assert found(Sample, {"auth": {"type": "${env:TYPE}"}}) == {}
    assert set(found(HttpSink, {"ulr": "${env:URL}"})) == {"", "ulr"}
    assert set(found(Sample, {"keys": "${env:X}"})) == {"keys"}
    assert set(found(Sample, {"port": "$${env:X}"})) == {"port"}


def test_a_rule_about_several_keys_is_checked_beside_a_secret():
    config = {"url": "https://api", "auth": {"password": "${env:X}", "token": "${env:Y}"}}
    assert found(HttpSink, config) == {"auth": "give username and password together"}


def test_a_path_is_the_one_in_the_manifest():
    """It has no union tag and no expanded short form, and the list is not reported as empty."""
    assert set(found(Map, {"steps": [{"cast": {"a": "intger"}}]})) == {"steps[0].cast.a"}
    assert found(Sample, {"auth": {"type": "login"}}) == {"auth": "the key 'password' is missing"}
