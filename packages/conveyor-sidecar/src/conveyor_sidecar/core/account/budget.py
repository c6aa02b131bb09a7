"""The process-wide limit on retained records and granted credit.

Credit cannot be revoked, because a sender may use it at any time. The budget therefore counts both
what is retained and what was promised, and new grants come out of the remainder. Two bounded
amounts may exceed it: the one frame that every lane may always have in flight, without which a full
buffer could deadlock, and transform outputs that are larger than their inputs.
"""

from __future__ import annotations


class Budget:
    """Counts the records and bytes that are retained or promised as credit.

    Args:
        records_max: The limit on unacknowledged records.
        bytes_max: The limit on retained bytes.
        threshold: The fraction of a limit above which new credit is halved.
    """

    def __init__(self, records_max: int, bytes_max: int, threshold: float) -> None:
        self.records_max = records_max
        self.bytes_max = bytes_max
        self.threshold = threshold
        self.records = 0
        self.bytes = 0
        self.promised_records = 0
        self.promised_bytes = 0

    @property
    def free_records(self) -> int:
        """The number of records that can still be granted."""
        return self.records_max - self.records - self.promised_records

    @property
    def free_bytes(self) -> int:
        """The number of bytes that can still be granted."""
        return self.bytes_max - self.bytes - self.promised_bytes

    @property
    def tight(self) -> bool:
        """Whether records or bytes are above the threshold."""
        return (
            self.free_records < (1 - self.threshold) * self.records_max
            or self.free_bytes < (1 - self.threshold) * self.bytes_max
        )

    @property
    def exhausted(self) -> bool:
        """Whether no more credit can be granted."""
        return self.free_records <= 0 or self.free_bytes <= 0
