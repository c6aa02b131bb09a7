"""Warnings about how a program uses its state, each issued once per process."""

from __future__ import annotations

import logging
import warnings

logger = logging.getLogger("conveyor_sdk.state")

_issued: set[object] = set()


def is_issued(topic: object) -> bool:
    """Whether the warning about a topic has been issued."""
    return topic in _issued


def warn_once(topic: object, message: str) -> None:
    """Log a warning. Where logging is disabled, as in many scripts, issue a Python warning."""
    if topic in _issued:
        return
    _issued.add(topic)
    if logger.isEnabledFor(logging.WARNING):
        logger.warning("%s", message)
    else:
        warnings.warn(message, stacklevel=2)
