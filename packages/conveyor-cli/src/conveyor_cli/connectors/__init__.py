"""What the command line knows about connectors. It is imported only when one is used."""
