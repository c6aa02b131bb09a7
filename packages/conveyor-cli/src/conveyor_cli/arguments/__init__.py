"""Command-line parameter types, and parsing of resource names."""
