"""The API for applications that are not pipeline stages: consumer groups and service watches."""
