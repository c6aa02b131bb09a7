"""Deployment files for systemd, Compose and Kubernetes, for `conveyor generate`."""
