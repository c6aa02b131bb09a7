"""Reading and writing files, in directories and on S3."""
