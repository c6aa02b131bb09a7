"""The steps of a delivery at which a process may be harmed, and how a sidecar's pump shows them.

A record is emitted by its source, numbered and sent by the sidecar beside it (the reader),
admitted by another one (the writer), handed to the sink, written, answered; then DONE goes back,
the reader hears it, proposes a position, and the routers commit it and reply.

Exactly once, a transform with a state stands between them, with a sidecar of its own (the middle).
"""

from __future__ import annotations

from typing import NamedTuple

from conveyor_sidecar.core import effects, events


class Step(NamedTuple):
    """One step.

    Attributes:
        name: Short, for the names of cases.
        actor: Who takes it: source, reader, middle, transform, writer, sink or router.
        hit: Which time it is reached is the one that counts, so that the harm falls into the flow.
        what: A sentence.
        message: The harm that may come to a message here: "lose" or "twice"; empty: there is none.
    """

    name: str
    actor: str
    hit: int
    what: str
    message: str = ""


STEPS = (
    Step("emit", "source", 60, "the source emits records"),
    Step("number", "reader", 25, "the reader takes them into custody and numbers them"),
    Step("send", "reader", 25, "the reader sends a frame", "twice"),
    Step("take", "middle", 25, "the middle takes the frame into custody", "lose"),
    Step("ask", "middle", 25, "the middle hands its records to the transform", "twice"),
    Step("count", "transform", 25, "the transform changes its state"),
    Step("keep", "transform", 25, "state, outputs and the note of their records are committed"),
    Step("give", "transform", 25, "the transform's answer reaches the middle", "lose"),
    Step("pass", "middle", 25, "the middle sends outputs on", "twice"),
    Step("admit", "writer", 25, "the writer takes the frame into custody", "lose"),
    Step("call", "writer", 25, "the writer hands its records to the sink", "twice"),
    Step("write", "sink", 25, "the sink writes them"),
    Step("seal", "sink", 25, "rows and the note of their records are committed"),
    Step("prepare", "sink", 25, "in two phases: the target prepares the rows"),
    Step("decide", "sink", 25, "in two phases: the decision and the note are committed"),
    Step("publish", "sink", 25, "in two phases: the target commits"),
    Step("answer", "sink", 25, "the sink's answer reaches the writer", "lose"),
    Step("done", "writer", 25, "the writer says DONE", "twice"),
    Step("learn", "middle", 25, "the middle hears DONE", "lose"),
    Step("tell", "middle", 25, "the middle says DONE", "twice"),
    Step("hear", "reader", 25, "the reader hears DONE", "lose"),
    Step("propose", "reader", 3, "the reader proposes a position", "twice"),
    Step("commit", "router", 3, "the leader has the position committed"),
    Step("reply", "router", 3, "the leader replies", "lose"),
)
IN_THE_MIDDLE = {
    "admit": "take",
    "call": "ask",
    "answer": "give",
    "send": "pass",
    "hear": "learn",
    "done": "tell",
}
"""What the steps of other sidecars are called where the middle takes them."""


def step_of_event(event: events.Event) -> str:
    """Return the step that a sidecar takes by handling an event; empty: none of them."""
    match event:
        case events.SourceBatchRead():
            return "number"
        case events.CallFinished():
            return "answer"
        case events.LaneMessageReceived(message=message) if message.data:
            return "admit"
        case events.LaneMessageReceived(message=message) if message.done:
            return "hear"
    return ""


def step_of_effect(effect: effects.Effect) -> str:
    """Return the step that a sidecar takes by performing an effect; empty: none of them."""
    match effect:
        case effects.CallService():
            return "call"
        case effects.CommitPositions():
            return "propose"
        case effects.SendLaneMessage(message=message) if message.data:
            return "send"
        case effects.SendLaneMessage(message=message) if message.done:
            return "done"
    return ""
