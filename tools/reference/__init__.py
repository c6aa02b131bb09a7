"""One generator for each page in docs/reference/. Each `page()` yields blocks of Markdown."""
