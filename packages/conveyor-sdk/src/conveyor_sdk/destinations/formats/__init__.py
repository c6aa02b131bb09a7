"""Row encodings for files and objects: CSV, JSON Lines, text and Parquet."""
