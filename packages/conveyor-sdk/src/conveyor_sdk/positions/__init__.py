"""Source positions: how they are validated, encoded and tied to the log they came from."""
