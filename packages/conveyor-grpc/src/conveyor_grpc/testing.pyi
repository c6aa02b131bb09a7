"""Compatibility aliases for names that moved to `conveyor_router.testing`."""

from conveyor_router.testing import InProcessRouter as InProcessRouter
from conveyor_router.testing import router_cluster as router_cluster
