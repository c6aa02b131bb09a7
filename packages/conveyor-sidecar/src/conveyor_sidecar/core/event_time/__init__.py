"""Event time: the watermarks of partitions and instances."""
