"""Linearizable reads of a router's state."""

from conveyor_grpc.errors import NotReadyError
from conveyor_raft.errors import ReadError
from conveyor_raft.router import RouterState
from conveyor_router.control_plane import ControlPlane


async def confirmed_state(plane: ControlPlane) -> RouterState:
    """Return the state once a quorum has confirmed that it is current.

    Raises:
        NotReadyError: This router is cut off from the majority.
    """
    try:
        return await plane.node.state(consistency="linearizable")
    except ReadError as error:
        raise NotReadyError(str(error)) from error
