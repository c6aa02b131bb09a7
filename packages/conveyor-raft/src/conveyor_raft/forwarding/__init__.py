"""Proposal forwarding: followers pass commands to the leader."""
