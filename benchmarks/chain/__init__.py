"""The data-plane benchmark's processes, variants and results."""
