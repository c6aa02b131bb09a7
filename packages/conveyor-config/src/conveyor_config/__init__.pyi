"""Load and validate Conveyor's settings and manifests, and export their JSON Schema."""

from .binds import check_bind, is_loopback, is_wildcard
from .errors import (
    ConfigError,
    FileUnreadable,
    InsecureBindRefused,
    Located,
    ManifestsRefused,
    SettingsRefused,
    YamlRefused,
)
from .live_settings import LiveSetting, LiveSettings, live_keys
from .load import load_settings, variables
from .manifest import Manifest, Manifests, load_manifests
from .schema import SCHEMA_KINDS, json_schema
from .settings import RouterSettings, SidecarSettings
from .yaml import YamlDocument, read_yaml

__all__ = [
    "SCHEMA_KINDS",
    "ConfigError",
    "FileUnreadable",
    "InsecureBindRefused",
    "LiveSetting",
    "LiveSettings",
    "Located",
    "Manifest",
    "Manifests",
    "ManifestsRefused",
    "RouterSettings",
    "SettingsRefused",
    "SidecarSettings",
    "YamlDocument",
    "YamlRefused",
    "check_bind",
    "is_loopback",
    "is_wildcard",
    "json_schema",
    "live_keys",
    "load_manifests",
    "load_settings",
    "read_yaml",
    "variables",
]

__version__: str
