"""A node that runs Raft in a separate process, so that a busy application cannot stall it.

`node.IsolatedRaftNode` is the public class. The two processes are connected by a `link` and
exchange the messages in `reports`. The Raft process (`process`) runs a whole `RaftNode` whose state
machine is a proxy (`handover`). The application process holds the real state machine and uses
`lifecycle`, `driver` and `application`.
"""
