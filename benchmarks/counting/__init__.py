"""The services and processes that `checkpoint.py` measures."""
