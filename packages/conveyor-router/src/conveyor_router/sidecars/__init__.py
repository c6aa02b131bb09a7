"""The services for sidecars: registrations, heartbeats, positions and routing tables."""
