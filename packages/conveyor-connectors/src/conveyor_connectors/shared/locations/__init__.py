"""The directories and S3 prefixes of the `files` and `delta` connectors."""
