"""A transform or sink instance: its queue, its calls and their failures."""
