"""Rate limits and pauses, which hold back the calls of a whole stage."""
