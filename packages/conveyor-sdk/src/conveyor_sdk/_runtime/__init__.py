"""The server that runs declared services: gRPC servicers, worker threads and shutdown."""
