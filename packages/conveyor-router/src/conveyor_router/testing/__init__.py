"""In-process routers with real gRPC servers, for testing clients of the routers."""

from conveyor_router.testing.routers import InProcessRouter, router_cluster

__all__ = ["InProcessRouter", "router_cluster"]
