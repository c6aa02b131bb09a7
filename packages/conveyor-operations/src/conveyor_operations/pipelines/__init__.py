"""Operations on a pipeline: apply, pause, seek and clean-up of its stored data."""
