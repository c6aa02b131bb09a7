"""The `rabbitmq` source and sink."""
