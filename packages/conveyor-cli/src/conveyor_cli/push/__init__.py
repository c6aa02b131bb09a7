"""Input parsing for `conveyor push`."""
