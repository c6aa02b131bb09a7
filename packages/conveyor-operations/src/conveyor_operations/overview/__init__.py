"""What people are shown of a cluster, on a terminal or in a browser: gathered, judged, as data."""
