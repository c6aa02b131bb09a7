"""The `sql` transform."""
