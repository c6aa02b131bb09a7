"""What the connectors for message queues share."""
