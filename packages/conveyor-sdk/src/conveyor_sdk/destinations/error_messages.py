"""Error messages that several destinations share."""

import re

_COLORS = re.compile(r"\x1b\[[0-9;]*m")


def transaction_control_message(statement: str, savepoint: str) -> str:
    """Return the message for a handler that tries to end the transaction that it runs in."""
    return (
        f"A handler must not use {statement}. Conveyor commits when the handler returns and rolls"
        f" back when it raises. For a savepoint, use `{savepoint}`."
    )


def storage_error_text(error: Exception) -> str:
    """Return an error from deltalake or obstore as one line, without colors or debug output."""
    text = _COLORS.sub("", str(error)).partition("Debug source:")[0]
    return " ".join(text.replace("↳", "-").split())
