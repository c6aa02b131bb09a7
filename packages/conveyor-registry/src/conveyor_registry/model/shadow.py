"""The `shadow` key of a stage: another version of its transform, which receives copies."""

from pydantic import field_validator

from conveyor_registry.model.canary import Percent, ServiceVersion, format_percent
from conveyor_registry.model.config_values import NestedConfig
from conveyor_registry.model.policies import ManifestPart


class ShadowPolicy(ManifestPart):
    """A version of a transform whose outputs are compared with the stage's and then discarded."""

    version: ServiceVersion
    """Version that the shadow instances report. Must differ from the stage's `version`."""
    share: Percent = 1.0
    """Share of the records to copy. Copies that the shadow cannot keep up with are dropped."""
    config: NestedConfig | None = None
    """String settings for the shadow only, which override the stage's `config` key by key."""

    @field_validator("share")
    @classmethod
    def _check_share(cls, share: float) -> float:
        if not share:
            raise ValueError("nothing would be compared; use a share above 0%, or remove shadow")
        return share

    def describe(self) -> str:
        """Summarize the policy for `conveyor plan`."""
        return f"copies of {format_percent(self.share)} of the records to version {self.version!r}"
