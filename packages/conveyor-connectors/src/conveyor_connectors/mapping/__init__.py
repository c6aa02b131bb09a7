"""The steps of the `map` connector, and how they run on records and on tables."""
