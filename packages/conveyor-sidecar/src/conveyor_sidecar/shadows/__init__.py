"""Copies records to shadows and compares the outcomes, outside the delivery engine."""
