"""A release: the directory with one version of a project's code, and its description."""

from __future__ import annotations

from pydantic import BaseModel

DESCRIPTION, CODE, POLICY = "release.json", "code", "policy.yaml"


class Release(BaseModel):
    """What `conveyor prepare` needs to know about a release."""

    name: str
    """The name of the deployment, which is also the ID of its sidecar."""
    namespace: str
    manifests: list[str]
    """Paths relative to the code."""
    variables: list[str]
    """The names of the variables that must be set."""
    migrate: str
    """The shell command that runs `conveyor migrate` in this deployment."""
