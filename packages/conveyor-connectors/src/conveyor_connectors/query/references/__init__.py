"""The reference tables of the `sql` transform."""
