"""Runs the plan of a query as a transform."""
