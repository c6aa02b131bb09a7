"""The decorators `@source`, `@transform`, `@sink` and `@lookup`, and the services they declare."""
