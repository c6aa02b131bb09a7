"""`conveyor dev`: run a router, a sidecar and a project's services, and reload on changes."""
