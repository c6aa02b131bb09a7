"""The recent log lines of each stage, for `conveyor logs` and the dashboard."""
