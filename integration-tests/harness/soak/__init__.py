"""The soak test: a small cluster under steady load, checked for resource leaks."""
