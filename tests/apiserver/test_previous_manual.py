"""The current CRDs accept every custom resource and patch in the previous release's manual and manifests."""

import pytest
from tests.apiserver.server import ApiServer
from tests.apiserver.support import assert_accepted
from tests.support.manual import Edition
from tests.support.previous_manual import kubernetes_examples

pytestmark = pytest.mark.slow


def test_every_custom_resource_is_accepted(server: ApiServer, previous: Edition) -> None:
    found = list(kubernetes_examples.resources(previous))
    assert len(found) > 40
    for source, resource in found:
        print(source)  # pytest shows the last source if the test fails.
        assert_accepted(server, resource | {"metadata": resource["metadata"] | {"namespace": "default"}})
