"""Leader election: leases with fencing tokens, and registers that check the tokens."""
