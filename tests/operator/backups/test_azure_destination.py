"""An Azure destination reaches every Pod that uses the store, with either a Secret or a workload identity."""

import pytest

from oarlock.cli.output import CommandError
from oarlock.object_store.urls import open_url
from oarlock_kubectl import listing_pod, store_options
from oarlock_operator.api.destination import Destination
from oarlock_operator.backups.job_protocol import format_archive_url, format_location
from oarlock_operator.backups.jobs.pod import build_template

LOCATION = "azure://company/backups/raft/three"


def test_the_plugin_the_operator_and_the_archiver_agree_on_a_location() -> None:
    fields = store_options.parse_location(f"{LOCATION}/", {"endpoint": "http://127.0.0.1:1/company", "region": ""})
    destination = Destination.model_validate(fields)
    store = open_url(format_archive_url(destination), {"AZURE_STORAGE_KEY": "a2V5"})
    assert store.location == format_location(destination) == LOCATION
    assert store_options.replace_directory(fields, store_options.directory_of(LOCATION)) == fields


@pytest.mark.parametrize(
    ("location", "access", "remedy"),
    [
        ("azure://backups", {}, "ACCOUNT/CONTAINER"),
        (f"{LOCATION}?sig=hunter2", {}, "--credentials"),
        (LOCATION, {"region": "westeurope"}, "only to an s3://"),
    ],
)
def test_a_wrong_location_is_rejected_with_its_remedy(location, access, remedy) -> None:
    with pytest.raises(CommandError, match=remedy) as raised:
        store_options.parse_location(location, access, root=True)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("secret", ["", "azure"])
def test_a_pod_asks_for_the_workload_identity_only_if_it_has_no_secret(secret) -> None:
    fields = store_options.parse_location(LOCATION, {"credentialsSecretName": secret})
    job_or_archiver = build_template("three", Destination.model_validate(fields), "image", "account")
    for pod in (job_or_archiver, listing_pod.build_pod(fields, "image", 60)):
        variables = {one["name"] for one in pod["spec"]["containers"][0]["env"] if "secretKeyRef" in str(one)}
        assert variables == ({"AZURE_STORAGE_KEY", "AZURE_STORAGE_SAS_TOKEN"} if secret else set())
        assert pod["metadata"]["labels"].get("azure.workload.identity/use") == (None if secret else "true")
