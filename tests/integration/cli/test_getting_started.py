"""Follows docs/quick-start.md and docs/run/hosts.md as a reader would."""

import contextlib
import re
from pathlib import Path

import pytest
from tests.integration.support.reader import Administrator, Reader, shows
from tests.support.manual import CURRENT, Edition

pytestmark = pytest.mark.ci_cases("previous")


def test_local_cluster_tutorial_works_as_shown(tmp_path: Path, edition: Edition) -> None:
    makefile = (CURRENT.root / "Makefile").read_text()  # `make demo` must be the same as `oarlock dev`.
    assert "\nBIN := .venv/bin\n" in makefile
    assert re.findall(r"^demo: \.venv/member .*\n((?:\t.*\n)+)", makefile, re.MULTILINE) == ["\t@$(BIN)/oarlock dev\n"]
    with contextlib.closing(Reader(tmp_path, edition)) as reader:
        reader.follow("quick-start.md")


def test_secure_cluster_on_hosts_is_set_up_restored_and_managed_as_shown(tmp_path: Path, edition: Edition) -> None:
    page, certificates = "run/hosts.md", "1. Create the certificates and the cluster token"
    with contextlib.closing(Administrator(tmp_path, edition)) as admin:
        checkout = set(admin.clone.rglob("*"))
        founders = [admin.hosts[number] for number in (1, 2, 3)]
        admin.do(page, certificates)
        (start,) = admin.blocks(page, "2. Start the members")
        for host in founders:
            host.set_up(start)
        admin.do(page, "3. Bootstrap the cluster")
        credentials = "4. Create the credentials" if edition is CURRENT else "4. Enable authentication"
        anonymous = "curl --cacert ca.pem -o /dev/null -w '%{http_code}' ${OARLOCK_ENDPOINTS##*,}/v1/kv || true\n"
        assert admin.run(anonymous).endswith("401")
        admin.do(page, credentials)

        assert "and verified the backup" in admin.do("run/backup.md", "Save a backup on hosts")
        for host in founders:
            host.destroy_member()
        for host in founders:
            host.start_empty()
        restored = admin.do("run/recover.md", "Restore a backup on hosts")
        assert shows(restored, "revision 1\nkeys 1")
        assert re.search(r"restored 1 key at revision \d{13,}; the content hash matches the backup", restored)
        assert "(unauthenticated)" in admin.run("oarlock get app/greeting || true\n")
        if edition is CURRENT:
            admin.run(admin.blocks(page, credentials)[0].splitlines(keepends=True)[0])
        else:
            admin.do("run/security.md", "Enable authentication")
        assert admin.run("oarlock get app/greeting\n").strip() == "hello"
        admin.do("run/security.md", "Create and revoke tokens")

        admin.do(page, "Check and restart a member")
        admin.do(page, "Transfer leadership", admin.voters()["m2"])
        admin.run(admin.blocks(page, certificates)[-1].replace("1 2 3", "4 5"))
        admin.hosts[4].set_up(start)
        admin.do(page, "Add a member")
        admin.do(page, "Remove a member", admin.voters()["m4"])
        admin.hosts[5].set_up(start)
        lost = admin.voters()["m3"]
        admin.hosts[3].destroy_member()
        admin.do(page, "Replace a member", lost)
        assert set(admin.voters()) == {"m1", "m2", "m5"}
        assert set(admin.clone.rglob("*")) == checkout, "the secrets must stay outside the checkout"
