"""Compare the outputs of a stage with those of its shadow."""
