"""The checkpoints that manifests schedule with `spec.checkpoints`."""
