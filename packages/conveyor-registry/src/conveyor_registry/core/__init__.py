"""The registry's decision logic, as pure functions of the replicated records."""
