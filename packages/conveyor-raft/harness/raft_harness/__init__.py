"""The script engine: Raft scenarios written as text, with their expected transcripts."""
