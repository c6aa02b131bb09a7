"""What the change data capture sources share."""
