"""The former import path of `conveyor_sdk.readers.KafkaTopic`."""

from conveyor_sdk.readers.kafka.topic import KafkaTopic

__all__ = ["KafkaTopic"]
