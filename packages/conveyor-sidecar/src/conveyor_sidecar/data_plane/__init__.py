"""The sidecar's servers: lanes from other sidecars, and pushes from applications."""
