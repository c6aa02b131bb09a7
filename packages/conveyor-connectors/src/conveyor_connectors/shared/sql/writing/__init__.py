"""Writes records and tables to a database table."""
