"""Records the data that a release stores, for `released/NAME/stored`, and opens it again."""
