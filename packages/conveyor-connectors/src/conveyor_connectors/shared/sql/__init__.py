"""The SQL sources and sinks: one implementation, with a dialect for each database."""
