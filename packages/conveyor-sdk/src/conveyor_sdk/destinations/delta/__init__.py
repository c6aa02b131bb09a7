"""Delta Lake tables as a destination."""
