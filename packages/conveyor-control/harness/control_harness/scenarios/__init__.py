"""What the simulator plays: one module for each part, with `async def run(chance) -> int`.

`run` lets simulated hosts work, die and freeze, raises `Violated` if a rule does not hold, and
returns how much has happened. All chance is `chance`; all time is the loop's.
"""
