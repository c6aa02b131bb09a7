"""A handler's `config` parameter receives the stage's strings as a dataclass or a model."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Literal
from zoneinfo import ZoneInfo

import pyarrow as pa
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_sdk import (
    ConfigError,
    DefinitionError,
    Record,
    SdkError,
    lookup,
    sink,
    source,
    transform,
)
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.values.typed_config import TypedConfig


class Mode(enum.Enum):
    FAST = "fast"
    SAFE = "safe"


@dataclass(frozen=True)
class Plain:
    rate: Decimal
    code: str = ""
    limit: int | None = None
    dry_run: bool = True
    mode: Mode = Mode.SAFE
    version: Literal[1, 2] = 1
    every: timedelta = timedelta()
    steps: list[Decimal] = field(default_factory=list)

    def __post_init__(self):
        if self.code.startswith("hunter"):
            raise ValueError(f"{self.code!r} is too weak")


class Model(pydantic.BaseModel, strict=True):
    rate: Decimal
    code: str = ""
    limit: int | None = None
    dry_run: bool = True
    mode: Mode = Mode.SAFE
    version: Literal[1, 2] = 1
    every: timedelta = timedelta()
    steps: list[Decimal] = []

    @pydantic.model_validator(mode="after")
    def _check(self):
        Plain.__post_init__(self)
        return self


@pydantic.dataclasses.dataclass(frozen=True)
class Validated(Plain):
    pass


each_class = pytest.mark.parametrize("kind", [Plain, Model, Validated])
CONVERTED = {
    "rate": ("1.10", Decimal("1.10")),
    "code": ("007", "007"),
    "limit": ("3", 3),
    "dry_run": ("false", False),
    "mode": ("fast", Mode.FAST),
    "version": ("2", 2),
    "every": ("1.5m", timedelta(seconds=90)),
    "steps": ("[0.1234567890123456789012]", [Decimal("0.1234567890123456789012")]),
}


def problem(kind, **config):
    with pytest.raises(ConfigError) as raised:
        TypedConfig(kind).of(config)
    assert raised.value.__context__ is None, "a chained error could show a value"
    return str(raised.value)


@each_class
def test_strings_are_converted(kind):
    made = TypedConfig(kind).of({key: text for key, (text, _) in CONVERTED.items()})
    assert vars(made) == {key: value for key, (_, value) in CONVERTED.items()}


@each_class
def test_every_mistake_is_named_once(kind):
    assert problem(kind) == "missing key 'rate'"
    assert problem(kind, rtae="1") == "unknown key 'rtae' (did you mean 'rate'?)"
    assert "(did you mean 'dry_run'?)" in problem(kind, rate="1", dryRun="no")
    assert "(keys: rate, code, " in problem(kind, rate="1", xyz="")
    assert problem(kind, rate="1", every="soon", steps="[null]") == (
        "key 'every' must be a duration such as 30s; "
        "key 'steps' must be a string with JSON for list[decimal.Decimal]"
    )


@each_class
@pytest.mark.parametrize("key", [*CONVERTED, "unknown"])
def test_no_message_shows_a_value(kind, key):
    assert "hunter" not in problem(kind, **{"rate": "1", key: "hunter\\2" * 50})


@each_class
@given(st.dictionaries(st.sampled_from(list(CONVERTED)), st.text('01.e-[]{}"sPx ', max_size=6)))
def test_any_strings_give_an_instance_or_name_a_key(kind, config):
    try:
        made = TypedConfig(kind).of(config)
    except ConfigError as error:
        made = error
    assert isinstance(made, kind) or all("key '" in one for one in str(made).split("; "))


def test_a_model_keeps_its_aliases_validators_and_extra_keys():
    class Login(pydantic.BaseModel):
        schema_: str = pydantic.Field("public", alias="schema")
        password: pydantic.SecretStr
        hosts: list[str] = []

        @pydantic.field_validator("hosts", mode="before")
        @classmethod
        def _split(cls, text):
            return text.split(",")

    class Open(pydantic.BaseModel, extra="allow"):
        pass

    made = TypedConfig(Login).of({"schema": "shop", "password": "[1]", "hosts": "a,b"})
    assert (made.schema_, made.hosts) == ("shop", ["a", "b"])
    assert made.password.get_secret_value() == "[1]"
    assert "did you mean 'schema'" in problem(Login, schema_="shop", password="x")
    assert TypedConfig(Open).of({"any": "1"}).model_extra == {"any": "1"}


@pytest.mark.parametrize("hint", [dict, list[dict], pa.Table])
@pytest.mark.parametrize("is_transactional", [False, True])
def test_every_kind_of_function_receives_it(hint, is_transactional, tmp_path):
    seen = {}

    @source(bounded=True, stable_offsets=True)
    async def rows(config: Plain, resume):
        seen["source"] = config
        yield Record({"n": 1}, event_time=datetime(2026, 1, 1, tzinfo=UTC)), 0

    @lookup
    def find(key, config: Plain):
        seen["lookup"] = config

    @transform
    async def stateless(value: hint, ctx, config: Plain):
        seen["stateless"] = config
        return value

    @transform
    def stateful(value: hint, state, config: Plain):
        seen["stateful"] = config
        return value

    def write(value: hint, config: Plain, db):
        seen["sink"] = config

    database = SqliteDatabase(tmp_path / "sink.sqlite")
    out = sink(destination=database)(write) if is_transactional else sink(partial(write, db=None))
    rows.ended(lambda position, config: seen.update(ended=config))
    stateful.at_end(lambda state, config: seen.update(end=config))
    stateful.at_tick(lambda state, config: seen.update(tick=config))
    out.at_end(lambda config: seen.update(sink_end=config))
    run = run_pipeline(rows, find, stateless, stateful, out, config={"rate": "2"})
    run_pipeline(rows, stateful, config={"rate": "2"}, tick="1s")
    database.close()
    assert (run.written, run.dead_letters) == ([{"n": 1}], [])
    assert list(seen.values()) == [Plain(Decimal(2))] * 9
    with pytest.raises(ConfigError, match="stage rows: config: missing key 'rate'"):
        run_pipeline(rows, out)
    with pytest.raises(SdkError, match="pass the value of 'rate' as a string"):
        run_pipeline(rows, out, config={"rate": 2})


def test_a_value_or_a_default_may_be_named_config(caplog):
    fixed = Plain(Decimal(3))

    @transform
    def value(config: Plain, state):
        return {"rate": int(config.rate)}

    @transform
    def default(row: dict, config: Plain = fixed):
        return {"rate": row["rate"] * int(config.rate)}

    assert run_pipeline(source_of([{"rate": 2}]), value, default).written == [{"rate": 6}]
    assert "config has a default, so the manifest does not set it" in caplog.text


def test_unusable_declarations_are_rejected():
    @dataclass
    class Zoned:
        zone: ZoneInfo

    def untyped(row, config: dict): ...
    def first(config: Plain, row): ...
    def zoned(row, config: Zoned): ...
    def without(row): ...

    for handler, why in {
        untyped: "dataclass",
        first: "last parameter",
        zoned: "Zoned.zone",
    }.items():
        with pytest.raises(DefinitionError, match=why):
            sink(handler)
    with pytest.raises(DefinitionError, match="must take config too"):
        sink(without).at_end(lambda config: None)
