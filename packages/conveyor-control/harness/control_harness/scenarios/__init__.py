"""The simulator's scenarios: one module each, with `async def run(chance) -> int`.

`run` lets simulated hosts work, crash and freeze, raises `Violated` on a violation, and returns a
measure of the work done. It must use only `chance` for randomness and the event loop for time.
"""
