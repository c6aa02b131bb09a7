"""The control plane's decision logic, free of I/O, clocks and randomness."""
