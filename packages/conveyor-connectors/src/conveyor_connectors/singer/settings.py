"""The settings of the `singer` source."""

from __future__ import annotations

import json
from typing import Annotated, Literal, Self

from pydantic import BeforeValidator, Field, field_validator, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import DurationMs, Mark, Secret, listed


class SourceSettings(Settings):
    """The settings of the `singer` source."""

    tap: Annotated[str, Field(min_length=1), Mark.ORIGIN]
    """The tap's name under `commands` in the host's policy."""
    settings: Annotated[str, Mark.ORIGIN] = "{}"
    """The tap's `config.json` without its secrets, as a string that contains a JSON object."""
    secrets: dict[str, Secret] = Field(default_factory=dict)
    """Secrets to add to the settings, by name. `oauth.token` names a nested setting."""
    streams: Annotated[
        tuple[str, ...], BeforeValidator(listed, json_schema_input_type=str | list[str])
    ] = ()
    """The IDs of the streams to read. Defaults to all."""
    replication_keys: dict[str, str] = Field(default_factory=dict)
    """By stream, the field by which to read incrementally, for taps that let you choose one."""
    interval_ms: Annotated[DurationMs, Field(gt=0)] | None = None
    """The pause between runs. Without it, the source finishes after one run."""
    directory: Annotated[str | None, Mark.PATH, Mark.ORIGIN] = None
    """The working directory of a tap that reads local files. Defaults to a temporary one."""
    discovery: Annotated[Literal["catalog", "properties", "none"], Mark.ADVANCED] = "catalog"
    """The option that passes the discovered streams to the tap: `--catalog`, or `--properties` for
    older taps. With `none`, the tap runs without discovery.
    """
    idle_timeout_ms: Annotated[DurationMs, Field(gt=0), Mark.ADVANCED] = 3_600_000
    """How long the tap may send no message before it is restarted."""

    @field_validator("settings", mode="before")
    @classmethod
    def _normalize(cls, text: object) -> str:
        """Remove the formatting, which must not change the origin."""
        try:
            settings = json.loads(text) if isinstance(text, str) else None
        except (ValueError, RecursionError) as error:
            raise ValueError(f"the settings are not valid JSON: {error}") from None
        if not isinstance(settings, dict):
            raise ValueError("write a JSON object in a string, such as '{\"page_size\": 100}'")
        return json.dumps(settings, separators=(",", ":"))

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.discovery == "none" and (self.streams or self.replication_keys):
            raise ValueError("streams and replicationKeys do not apply with discovery: none")
        self.tap_config()
        return self

    def tap_config(self) -> bytes:
        """Return the content of the tap's config file, with the secrets."""
        settings = json.loads(self.settings)
        for name, secret in self.secrets.items():
            *parents, last = name.split(".")
            node = settings
            for parent in parents:
                if not isinstance(node := node.setdefault(parent, {}), dict):
                    raise ValueError(f"the secret {name} is inside a setting that is not an object")
            node[last] = secret.get_secret_value()
        return json.dumps(settings).encode()
