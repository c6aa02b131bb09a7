"""Certificate authority backup and offline restore, for `conveyor backup` and `restore`."""
