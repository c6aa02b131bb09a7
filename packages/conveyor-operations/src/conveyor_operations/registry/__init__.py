"""Service discovery and consumer groups for any application, with `Registry` or `AsyncRegistry`."""

from conveyor_grpc.convert.groups import GroupDescription
from conveyor_operations.registry.async_registry import AsyncRegistry
from conveyor_operations.registry.blocking import Member, Registration, Registry
from conveyor_operations.registry.discovery import Discovery, ServiceChanges
from conveyor_operations.registry.member import AsyncMember
from conveyor_operations.registry.registration import AsyncRegistration
from conveyor_operations.registry.session import FencedError
from conveyor_registry.core.membership import Assignment

__all__ = [
    "Assignment",
    "AsyncMember",
    "AsyncRegistration",
    "AsyncRegistry",
    "Discovery",
    "FencedError",
    "GroupDescription",
    "Member",
    "Registration",
    "Registry",
    "ServiceChanges",
]
