"""The scenarios for push sources, whose clients retry what was not confirmed."""

from __future__ import annotations

from conveyor_connectors.testing.scenarios.flows import PushFlow
from conveyor_connectors.testing.scenarios.selection import Scenarios
from conveyor_connectors.testing.scenarios.trial import Trial

SCENARIOS = Scenarios()


@SCENARIOS.add()
def confirms_only_acknowledged_rows(trial: Trial) -> None:
    """The client learns that the sidecar has not accepted its rows."""
    flow, stage = PushFlow(trial, trial.place), trial.start()
    flow.offer(3)
    trial.sidecar.ingress.rejects = True
    assert not flow.send(flow.expected), "the source confirmed rows that the sidecar rejected"
    trial.sidecar.ingress.rejects = False
    flow.verify(stage, "after the client retried")


@SCENARIOS.add()
def keeps_awkward_strings(trial: Trial) -> None:
    """Each arrives unchanged."""
    flow = PushFlow(trial, trial.place)
    flow.expected += trial.awkward_rows()
    flow.verify(trial.start(), "strings")


@SCENARIOS.add(slow=True)
def confirmed_rows_survive_a_kill(trial: Trial) -> None:
    """A new worker listens at the same address."""
    flow, stage = PushFlow(trial, trial.place), trial.start(process=True)
    flow.offer(3)
    flow.move(stage)
    stage.kill()
    flow.offer(3)
    flow.verify(trial.start(), "after a kill")
