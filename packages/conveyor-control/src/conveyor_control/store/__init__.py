"""The storage interface of the control plane, and its backends."""
