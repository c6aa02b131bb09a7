"""The web dashboard: static pages and the event streams that update them."""
