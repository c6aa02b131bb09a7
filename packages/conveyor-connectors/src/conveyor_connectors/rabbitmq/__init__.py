"""The implementation of the `rabbitmq` source and sink."""
