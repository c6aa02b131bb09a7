"""Certificate-based authentication and authorization of processes and users."""
