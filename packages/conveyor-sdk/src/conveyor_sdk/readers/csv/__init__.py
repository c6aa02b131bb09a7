"""Reading CSV files from a resumable position."""
