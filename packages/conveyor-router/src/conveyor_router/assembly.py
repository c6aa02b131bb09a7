"""Registers the router's gRPC services on a server."""

from __future__ import annotations

from conveyor_config import LiveSettings, RouterSettings
from conveyor_config.settings import RouterSecuritySection
from conveyor_grpc.server import Server
from conveyor_grpc.settings_service import SERVICE as SETTINGS_SERVICE
from conveyor_grpc.settings_service import SettingsServicer
from conveyor_grpc.wire import (
    admin_pb2_grpc,
    checkpoint_pb2_grpc,
    groups_pb2_grpc,
    history_pb2_grpc,
    identity_pb2_grpc,
    rate_limits_pb2_grpc,
    registry_pb2_grpc,
    settings_pb2_grpc,
    shadows_pb2_grpc,
    sidecar_pb2_grpc,
)
from conveyor_router.applications.groups_service import GroupsServicer
from conveyor_router.control_plane import ControlPlane
from conveyor_router.history.keeper import HistoryServicer
from conveyor_router.identity.identity_service import IdentityServicer
from conveyor_router.identity.own_identity import OwnIdentity
from conveyor_router.operators.router_admin import RouterAdminServicer
from conveyor_router.registry_service import RegistryServicer
from conveyor_router.sidecars.checkpoint_service import CheckpointServicer
from conveyor_router.sidecars.rate_limit_service import RateLimitsServicer
from conveyor_router.sidecars.shadow_directory import ShadowDirectory
from conveyor_router.sidecars.sidecar_service import SidecarServicer

SERVICE_NAMES = (
    "conveyor.control.v1.RegistryService",
    "conveyor.control.v1.ConsumerGroups",
    "conveyor.control.v1.SidecarService",
    "conveyor.control.v1.CheckpointService",
    "conveyor.control.v1.RouterAdmin",
    "conveyor.control.v1.History",
    "conveyor.control.v1.ShadowDirectory",
    "conveyor.control.v1.RateLimits",
)
IDENTITY_SERVICE = "conveyor.control.v1.IdentityService"


def add_services(server: Server, plane: ControlPlane) -> None:
    """Add the control-plane services to `server`. Call it before the server starts."""
    target = server.open()
    registry_pb2_grpc.add_RegistryServiceServicer_to_server(RegistryServicer(plane), target)
    groups_pb2_grpc.add_ConsumerGroupsServicer_to_server(GroupsServicer(plane), target)
    sidecar_pb2_grpc.add_SidecarServiceServicer_to_server(SidecarServicer(plane), target)
    checkpoint_pb2_grpc.add_CheckpointServiceServicer_to_server(CheckpointServicer(plane), target)
    admin_pb2_grpc.add_RouterAdminServicer_to_server(RouterAdminServicer(plane), target)
    history_pb2_grpc.add_HistoryServicer_to_server(HistoryServicer(plane), target)
    rate_limits_pb2_grpc.add_RateLimitsServicer_to_server(RateLimitsServicer(plane), target)
    shadows_pb2_grpc.add_ShadowDirectoryServicer_to_server(ShadowDirectory(plane), target)
    server.offers(SERVICE_NAMES)


def add_settings_service(server: Server, settings: LiveSettings[RouterSettings]) -> None:
    """Add the service for this router's live settings."""
    settings_pb2_grpc.add_SettingsServicer_to_server(SettingsServicer(settings), server.open())
    server.offers([SETTINGS_SERVICE])


def add_identity_service(
    server: Server, plane: ControlPlane, own: OwnIdentity, security: RouterSecuritySection
) -> IdentityServicer:
    """Add the service that issues certificates. Only secured routers have it."""
    servicer = IdentityServicer(plane, own, security)
    identity_pb2_grpc.add_IdentityServiceServicer_to_server(servicer, server.open())
    server.offers([IDENTITY_SERVICE])
    return servicer
