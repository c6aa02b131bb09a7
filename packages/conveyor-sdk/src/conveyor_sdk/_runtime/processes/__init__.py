"""Serves the services of one program from several processes."""
