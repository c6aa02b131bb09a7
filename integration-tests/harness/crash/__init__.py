"""The crash matrix: fault injection at each step of a record's delivery."""
