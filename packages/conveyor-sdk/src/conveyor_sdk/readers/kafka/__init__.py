"""Reading Kafka topics, and the client settings that the Kafka destination also uses."""
