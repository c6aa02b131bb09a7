"""Change data capture: sources that follow the log of a database."""
