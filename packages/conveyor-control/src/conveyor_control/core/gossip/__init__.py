"""The gossip protocol as a pure state machine: messages and time in, messages out."""
