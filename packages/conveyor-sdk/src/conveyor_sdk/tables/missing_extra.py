"""Names the extra to install when the import of a table reader or operator fails."""

from collections.abc import Callable

from conveyor_sdk.tables.frames import MISSING_EXTRA

MISSING_ENGINE = (
    "SQL stages need the package conveyor-sql, which is not installed; in a checkout of Conveyor, "
    "run `pip install './packages/conveyor-sql[duckdb]'`"
)


def naming_extra(load: Callable[[str], object]) -> Callable[[str], object]:
    """Wrap the `__getattr__` of a package that imports its modules on first use."""

    def attribute(name: str) -> object:
        try:
            return load(name)
        except ModuleNotFoundError as error:
            if (error.name or "").startswith("conveyor_sql"):
                message = f"cannot import {name}: {MISSING_ENGINE}"
                raise ModuleNotFoundError(message, name=error.name) from None
            if error.name not in ("pyarrow", "numpy", "duckdb"):
                raise
            is_sql = name in ("sql", "Reference")
            advice = "install the extra conveyor-sdk[sql]" if is_sql else MISSING_EXTRA
            message = f"cannot import {name}: {advice}"
            raise ModuleNotFoundError(message, name=error.name) from None

    return attribute
