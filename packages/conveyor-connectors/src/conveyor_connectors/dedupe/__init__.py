"""The `dedupe` transform."""
