"""`Stage`, which tells a connector where it runs."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import dataclass, field

from conveyor_connectors.policy import Policy


@dataclass(frozen=True, slots=True)
class Stage:
    """The pipeline stage for which a connector builds its service.

    Attributes:
        pipeline: The pipeline, as `namespace/name`.
        id: The stage's ID in the manifest.
        service: The name that the service must have.
        policy: The paths and addresses that the connector may use. Check each one with the policy
            at the time of use.
        state: The value of `CONVEYOR_STATE` on the host: a directory or a PostgreSQL URL.
        storage: A name for the stage's stored state, usable as a file name. It is unique within the
            namespace, survives a rename of the stage, and changes when the state is reset.
        resources: Closed on the event loop after the service has stopped. Register connections and
            threads here.
    """

    pipeline: str
    id: str
    service: str
    policy: Policy
    state: str
    storage: str
    resources: AsyncExitStack = field(default_factory=AsyncExitStack, compare=False, repr=False)
