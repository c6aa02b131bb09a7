"""A source instance: reading, tracking acknowledgements, and committing positions."""
