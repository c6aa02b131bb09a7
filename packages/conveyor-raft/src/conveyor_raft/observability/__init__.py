"""Metrics, traces, the audit log and diagnostics for a blocked event loop."""
