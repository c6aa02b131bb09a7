"""The state machine protocol, the session layer and the key-value state machine."""
