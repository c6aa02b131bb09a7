"""The engine's accounting: the lane ledger, stage counters and the memory budget."""
