"""Sidecar injection into Kubernetes manifests, for `conveyor inject`."""
