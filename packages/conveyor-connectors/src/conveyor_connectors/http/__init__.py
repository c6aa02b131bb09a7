"""The client, paging and webhook server of the `http` connectors."""
