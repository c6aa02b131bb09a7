"""`Connector`, the base class of every connector.

A connector is a pydantic model of its configuration, with a method that builds an SDK service. The
model yields validation, the editor schema and the reference page, so its module must import no
driver: import drivers inside `build` and `check`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from typing import TYPE_CHECKING, ClassVar, Literal

from pydantic import ConfigDict

from conveyor_registry.model.policies import ManifestPart

if TYPE_CHECKING:
    from conveyor_connectors.stage import Stage
    from conveyor_sdk.handlers.definition import Service

API_VERSION = 1
"""The version of this API. A host does not load a connector that needs a later one."""

Kind = Literal["source", "transform", "sink"]


@dataclass(frozen=True, slots=True)
class ConnectorType:
    """The name and requirements of a connector.

    Attributes:
        name: The name that follows `connector/` in a manifest.
        kind: `source`, `transform` or `sink`. A source and a sink may share a name.
        requires: The top-level modules that `build` imports, such as `psycopg`.
        extra: The extra of the connector's distribution that installs those modules.
        api_version: The version of the connector API that the connector is written for.
    """

    name: str
    kind: Kind
    requires: Sequence[str] = ()
    extra: str = ""
    api_version: int = API_VERSION

    def missing_modules(self) -> list[str]:
        """Return the required modules that are not installed, without importing any."""
        return [module for module in self.requires if find_spec(module) is None]


@dataclass(frozen=True, slots=True)
class Finding:
    """One result of `conveyor connectors check`.

    Attributes:
        subject: What was checked, such as `login` or `table orders`.
        status: `ok`, `warning`, or `error` if the stage cannot run.
        message: What was found.
        remedy: What the operator should do, unless the status is `ok`.
    """

    subject: str
    status: Literal["ok", "warning", "error"]
    message: str
    remedy: str = ""


class Settings(ManifestPart):
    """Base class of a connector's configuration, and of the mappings nested in it.

    Keys are the camelCase form of the field names, without the suffix `_ms`. Unknown keys are
    errors. The docstring below a field is its description. Every value arrives as a string, so use
    `Count`, `Flag`, `DurationMs` and `ByteCount` for other types.
    """

    model_config = ConfigDict(defer_build=True, hide_input_in_errors=True)


class Connector(Settings, ABC):
    """Base class of connectors. An instance is the validated configuration of one stage.

    ```python
    class Upper(Connector):
        '''Converts text records to upper case.'''

        connector_type = ConnectorType("upper", "transform")
        example = "suffix: '!'"

        suffix: str = ""
        '''A string to append.'''

        def build(self, stage):
            @transform(name=stage.service)
            def upper(text: str) -> str:
                return text.upper() + self.suffix

            return upper
    ```

    Attributes:
        connector_type: The name and requirements.
        example: A typical `config` in YAML, for the reference and `conveyor connectors describe`.
        guarantee: The strongest delivery guarantee, with its condition, as a short phrase such as
            `exactly once`. The reference and `conveyor connectors list` show it.
    """

    connector_type: ClassVar[ConnectorType]
    example: ClassVar[str] = ""
    guarantee: ClassVar[str] = ""

    @abstractmethod
    def build(self, stage: Stage) -> Service:
        """Return the stage's service, named `stage.service`.

        It must not connect or block, because the external system may be unavailable. The service
        connects when it is called, and raises `Busy` until it can.

        Raises:
            Forbidden: The configuration names something that the host's policy does not allow.
            DefinitionError: The configuration cannot be used.
        """

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Test the login, privileges and server settings without changing anything.

        It runs in a thread and may block. Raising `Busy` reports one error.
        """
        return ()
