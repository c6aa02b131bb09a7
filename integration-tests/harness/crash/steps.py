"""The steps of a delivery at which faults are injected, and their pump events.

The source emits a record. Its sidecar (the reader) numbers and sends it. Another sidecar (the
writer) admits it and calls the sink, which writes it and responds. The writer acknowledges it, the
reader proposes a position, and the routers commit the position and reply.

Exactly-once cases add a stateful transform with its own sidecar (the middle).
"""

from __future__ import annotations

from typing import NamedTuple

from conveyor_sidecar.core import effects, events


class Step(NamedTuple):
    """One step of a delivery.

    Attributes:
        name: A short name, used in case names.
        actor: source, reader, middle, transform, writer, sink or router.
        hit: Which occurrence triggers the fault, chosen so that it happens mid-stream.
        what: A description.
        message: The message fault that applies here: "lose", "twice" or empty.
    """

    name: str
    actor: str
    hit: int
    what: str
    message: str = ""


STEPS = (
    Step("emit", "source", 60, "the source emits records"),
    Step("number", "reader", 25, "the reader retains and numbers them"),
    Step("send", "reader", 25, "the reader sends a frame", "twice"),
    Step("take", "middle", 25, "the middle admits and retains the frame", "lose"),
    Step("ask", "middle", 25, "the middle hands its records to the transform", "twice"),
    Step("count", "transform", 25, "the transform changes its state"),
    Step("keep", "transform", 25, "state, outputs and deduplication records are committed"),
    Step("give", "transform", 25, "the transform's response reaches the middle", "lose"),
    Step("pass", "middle", 25, "the middle sends outputs on", "twice"),
    Step("admit", "writer", 25, "the writer admits and retains the frame", "lose"),
    Step("call", "writer", 25, "the writer hands its records to the sink", "twice"),
    Step("write", "sink", 25, "the sink writes them"),
    Step("seal", "sink", 25, "rows and their deduplication records are committed"),
    Step("prepare", "sink", 25, "in two phases: the target prepares the rows"),
    Step("decide", "sink", 25, "in two phases: the decision and the deduplication are committed"),
    Step("publish", "sink", 25, "in two phases: the target commits"),
    Step("answer", "sink", 25, "the sink's response reaches the writer", "lose"),
    Step("done", "writer", 25, "the writer acknowledges", "twice"),
    Step("learn", "middle", 25, "the middle receives the acknowledgement", "lose"),
    Step("tell", "middle", 25, "the middle acknowledges", "twice"),
    Step("hear", "reader", 25, "the reader receives the acknowledgement", "lose"),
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
"""The names of the sidecar steps when the middle takes them."""


def step_of_event(event: events.Event) -> str:
    """Return the step that handling an event represents, or an empty string."""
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
    """Return the step that performing an effect represents, or an empty string."""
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
