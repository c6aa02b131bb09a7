"""Nodes for synchronous programs and for web servers with several workers."""
