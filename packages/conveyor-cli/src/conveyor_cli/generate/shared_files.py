"""The files that the output for every platform has, and the rendering of templates."""

from __future__ import annotations

import json
import sys
from importlib import resources
from string import Template
from typing import Any

import yaml

from conveyor_cli.deploy.release import DESCRIPTION, Release
from conveyor_cli.generate.blueprint import Blueprint

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"


class _Template(Template):
    delimiter = "@"  # Shell scripts need the dollar sign.


def rendered(template: str, /, **values: object) -> bytes:
    """Return a template with each `@{name}` replaced."""
    text = (resources.files(__package__) / "templates" / template).read_text("utf-8")
    return _Template(text).substitute(values).encode()


def as_yaml(*documents: Any) -> bytes:
    """Return YAML documents without anchors."""
    return yaml.safe_dump_all(
        json.loads(json.dumps(documents)), sort_keys=False, width=200
    ).encode()


def shared_files(blueprint: Blueprint, migrate: str) -> dict[str, bytes]:
    """Return the release, its dependencies and the example settings."""
    release = Release(
        name=blueprint.name,
        namespace=blueprint.namespace,
        manifests=blueprint.manifests,
        variables=blueprint.variables,
        migrate=migrate,
    )
    variables = "".join(f"#{name}=\n" for name in blueprint.variables)
    return blueprint.files | {
        f"release/{DESCRIPTION}": release.model_dump_json(indent=2).encode() + b"\n",
        "packages/install.sh": rendered("packages.sh"),
        "project.env.example": rendered("project.env.example", variables=variables),
        "routers.env.example": rendered("routers.env.example"),
        ".gitignore": b"/*.env\n/secrets/\n/ca/\n",
    }


def image_files() -> dict[str, bytes]:
    """Return the files that build the images. The build context excludes all secrets."""
    return {
        "Containerfile": rendered("Containerfile", python=PYTHON),
        ".dockerignore": b"*\n!packages\n!release\n",
    }
