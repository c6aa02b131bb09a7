"""The `mysql` source and sink, and the `mysql-cdc` source."""
