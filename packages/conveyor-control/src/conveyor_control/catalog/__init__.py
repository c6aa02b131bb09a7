"""A shared catalog of definitions that every node applies in the same order."""
