"""The administration API: apply, seek, status and listings."""
