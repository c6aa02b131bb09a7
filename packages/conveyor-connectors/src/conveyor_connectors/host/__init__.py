"""The connector host, which runs connector stages in one worker process per pipeline."""
