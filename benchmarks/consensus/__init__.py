"""The parts of the conveyor-raft benchmark, and the node processes that they share."""
