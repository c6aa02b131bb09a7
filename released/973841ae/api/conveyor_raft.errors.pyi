class NotLeader(RejectedError, RaftError, Exception):
    ...
    def __init__(self, leader_id=None, leader_raft_address=None, leader_client_address=None, term=0): ...
    leader_client_address: object
    leader_id: object
    leader_raft_address: object
    retry_safe: object
    term: object
