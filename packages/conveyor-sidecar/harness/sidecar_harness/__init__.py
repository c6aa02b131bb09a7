"""A seeded simulation of the delivery engine with a fake network, services and routers."""
