"""List, read, redrive and drop the dead letters that sidecars store."""
