"""The recent outcomes of records, for `conveyor explain`. Delivery never depends on them."""
