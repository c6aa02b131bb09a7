"""The settings that a router reports."""

from conveyor_config import RouterSettings
from conveyor_router.reported_settings import reported_settings


def test_what_should_be_alike_is_told_and_no_secret() -> None:
    """Router-specific settings are omitted too."""
    url = "s3://ann:hunter2@backups/prod?endpoint=http://ann:hunter2@minio:9000"
    settings = RouterSettings.model_validate(
        {"node_id": 1, "join": "hunter2", "backup": {"url": url}}
    )
    told = reported_settings(settings)
    assert told["backup.url"] == "s3://backups/prod"
    assert (told["registry.sidecar_lease_secs"], told["insecure"]) == ("15", "false")
    assert "node_id" not in told
    assert "hunter2" not in str(told)
