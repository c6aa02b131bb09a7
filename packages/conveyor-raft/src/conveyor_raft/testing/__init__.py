"""Test tools for conveyor-raft and for state machines that are built on it.

`simulate` runs your state machine, described by a `Workload`, in simulated clusters with injected
faults. `check` decides whether a history of calls is linearizable. `memory_cluster` starts real
nodes with in-memory storage and transport.
"""

from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader
from conveyor_raft.testing.histories import (
    KeyValueModel,
    Model,
    Operation,
    RegisterModel,
    StateMachineModel,
)
from conveyor_raft.testing.linearizability import Answer, Verdict, check
from conveyor_raft.testing.simulate import SimulationFailed, simulate
from conveyor_raft.testing.workload import KeyValueWorkload, Workload

__all__ = [
    "Answer",
    "KeyValueModel",
    "KeyValueWorkload",
    "Model",
    "Operation",
    "RegisterModel",
    "SimulationFailed",
    "StateMachineModel",
    "Verdict",
    "Workload",
    "check",
    "memory_cluster",
    "simulate",
    "wait_for_leader",
]
