"""The pure delivery engine: it takes events and returns effects.

It has no sockets, clocks, files or randomness of its own.
"""
