"""The Raft algorithm without I/O. Time, randomness and storage are inputs (`raft_core`)."""
