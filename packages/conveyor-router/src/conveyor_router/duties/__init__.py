"""The leader's background tasks, one per module. `leadership` starts and cancels them."""
