"""Provides a real etcd."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.etcd.real_etcd import RealEtcd, running


@pytest.fixture
def real_etcd(tmp_path: Path) -> Iterator[RealEtcd]:
    """Runs an empty one-member etcd 3.7. Use `real_etcd.running` for other flags or another scope."""
    with running(tmp_path / "real-etcd") as server:
        yield server
