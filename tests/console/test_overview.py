"""Tests the Overview view."""

import asyncio
import pathlib
import re
import time

import pytest
from playwright.async_api import Browser, Locator, Page, Route, expect
from tests.console.browser import Console, console_tab
from tests.console.clusters import Served, serve
from tests.support import overview_observations
from tests.support.process_cluster import MemberProcess, cluster

HEALTHY = "Healthy: tolerates 1 failure"
MARKUP = '<img src=x onerror="document.title=1"><b>bold</b>'


def verdict(page: Page) -> Locator:
    return page.get_by_role("region", name="Verdict")


def health(page: Page) -> Locator:
    return page.locator("#frame-health").get_by_role("link")


def row(page: Page, name: str) -> Locator:
    return page.get_by_role("row").filter(has=page.get_by_role("rowheader").get_by_text(name, exact=True))


async def test_the_overview_follows_a_failover_a_lost_quorum_and_a_restart_of_its_member(
    console: Console, tmp_path: pathlib.Path
) -> None:
    console.allow_disconnects()
    console.allow_statuses(503)  # A member that has just started does not know the tokens yet.
    async with serve(tmp_path, "a", "b", "c", authentication=True) as served:
        running = served.cluster
        leader = await running.leader()
        own, other = (member for name, member in running.members.items() if name != leader)
        token = await served.create_token("on-call", read=["none/"])
        page = await console.open(own.client_url, token=token)
        events = page.get_by_role("list", name="Events")
        await expect(verdict(page)).to_contain_text(HEALTHY)
        await expect(events).to_contain_text("c became a voter")

        term = (await running.status(leader))["term"]
        running.members[leader].kill()
        await expect(verdict(page)).to_contain_text(f"Degraded: {leader} is unreachable")
        await expect(row(page, leader)).to_contain_text("Unreachable")
        successors = row(page, own.name).or_(row(page, other.name))
        await expect(successors.filter(has_text="Leader")).to_have_count(1)
        newest_election = events.get_by_text("was elected").first
        await expect(newest_election).to_have_text(re.compile(rf"[^{leader}] was elected leader for term (?!{term}$)"))
        await console.check_accessibility()

        other.kill()
        await expect(verdict(page)).to_contain_text(re.compile(r"No leader for \d+ s: 2 of 3 voters are unreachable"))
        await expect(verdict(page)).to_contain_text(f"This is what {own.name} knows without a leader")
        await expect(row(page, other.name)).to_contain_text(re.compile(r"Unreachable.*\d+ s ago"))
        link = page.get_by_role("listitem").filter(has_text="The cluster has no leader").get_by_role("link")
        await link.click()
        await expect(page.get_by_role("dialog", name="Runbook: OarlockNoLeader")).to_contain_text("Bring back enough")
        await page.keyboard.press("Escape")
        await expect(page).to_have_url(re.compile("#/$"))
        await expect(link).to_be_focused()

        own.kill()
        await expect(verdict(page)).to_contain_text(re.compile("Status unknown.*The last verdict.*No leader"))
        await console.check_accessibility()
        own.start()
        await expect(verdict(page)).to_contain_text("It has had no leader since it started")
        await expect(row(page, own.name)).to_contain_text("Isolated")
        await page.reload()
        await console.sign_in(token)  # No other route accepts the token now.
        await expect(verdict(page)).to_contain_text("No leader: 2 of 3 voters are unreachable")
        other.start()
        running.members[leader].start()
        await expect(verdict(page)).to_contain_text(re.compile(f"^{HEALTHY}"))


@pytest.mark.long
async def test_a_late_viewer_sees_the_load_before_an_outage(console: Console, tmp_path: pathlib.Path) -> None:
    """Only the leader knows the commit latency, so the follower that serves the page must fetch it."""
    console.allow_statuses(503)
    async with cluster(tmp_path, "a", "b", "c", "d") as running:
        leader = running.members[await running.leader()]
        own, *others = (member for member in running.members.values() if member is not leader)

        async def recorded(member: MemberProcess, field: str) -> int:
            samples = (await running.http.get(f"{member.peer_url}/admin/samples")).json()["samples"]
            return sum(bool(sample[field]) for sample in samples)

        while await recorded(leader, "commit_latency_ms") < 2:
            (await running.http.put(f"{leader.client_url}/v1/kv/k", content="1")).raise_for_status()
            await asyncio.sleep(0.1)
        for member in others:
            member.kill()
        while await recorded(own, "leaderless") < 3:  # noqa: ASYNC110
            await asyncio.sleep(0.5)

        page = await console.open(own.client_url, "keys")
        await expect(health(page)).to_have_text(re.compile(r"No leader for \d+ s"))
        await expect(page.get_by_role("alert")).to_contain_text("Open the overview")
        await expect(page.get_by_text("Loading…")).to_be_hidden()
        await health(page).click()
        for name in ("Write rate", "Commit latency"):
            paths = page.get_by_role("figure", name=name).locator("path")
            await expect(paths).to_have_count(2)
            shade, line = [await paths.nth(index).get_attribute("d") or "" for index in (0, 1)]
            outage_start = float(shade[1:].split()[0])  # A chart is 600 units wide, and y is 60 for the value zero.
            points = [(float(x), float(y)) for x, y in re.findall(r"[ML]([\d.]+) ([\d.]+)", line)]
            assert outage_start < 550
            assert sum(x < outage_start and y < 60 for x, y in points) >= 2, "the load before the outage is missing"
        await console.check_accessibility()


async def test_the_header_and_the_title_show_only_a_current_health(console: Console, store: Served) -> None:
    console.allow_statuses(503)
    page = await console.open(store.url, "locks")
    await expect(health(page)).to_have_text("Healthy")
    await expect(page).to_have_title("Healthy · Locks · Oarlock")
    await console.set_hidden(True)
    await expect(page).to_have_title("Locks · Oarlock")
    await page.route("**/v1/overview*", lambda route: route.fulfill(status=503))
    await console.set_hidden(False)
    await expect(health(page)).to_have_text("Status unknown")
    await expect(page).to_have_title("Status unknown · Locks · Oarlock")


async def test_the_title_forgets_the_health_while_the_console_waits_for_a_token(
    console: Console, secured_store: Served
) -> None:
    console.allow_statuses(401)
    await console.page.clock.install()
    page = await console.open(secured_store.url, "locks", token=await secured_store.create_token("title", read=["a/"]))
    await expect(page).to_have_title("Healthy · Locks · Oarlock")
    (await secured_store.http.delete("/v1/tokens/title")).raise_for_status()
    await expect(page.get_by_role("dialog", name="Sign in")).to_be_visible()
    await page.clock.fast_forward(10_000)
    await expect(page).to_have_title("Checking… · Locks · Oarlock")


async def test_a_tab_that_was_hidden_does_not_show_its_old_verdict_as_current(console: Console, store: Served) -> None:
    await console.page.route("**/v1/overview?after=*", lambda _: None)  # The next overview never arrives.
    page = await console.open(store.url)
    await expect(verdict(page)).to_contain_text("is the leader in term")
    await console.set_hidden(True)
    await page.clock.set_system_time(time.time() + 330)
    await console.set_hidden(False)
    await expect(verdict(page)).to_contain_text(re.compile("^Asking the members.*The last verdict, 5 min ago"))
    await page.unroute("**/v1/overview?after=*")
    await expect(verdict(page)).to_contain_text("is the leader in term")


async def test_the_charts_show_writes(console: Console, store: Served) -> None:
    page = await console.open(store.url)

    async def write() -> None:
        while True:
            await store.http.put("/v1/kv/overview/key", content=b"1")
            await asyncio.sleep(0.1)

    writer = asyncio.create_task(write())
    try:
        await expect(page.get_by_role("figure", name="Write rate")).to_contain_text(re.compile(r"[1-9][\d.]*/s"))
        latency = page.get_by_role("figure", name="Commit latency").locator("path")
        await expect(latency).to_have_attribute("d", re.compile(r"L[\d.]+ [\d.]+"))
    finally:
        writer.cancel()


async def test_the_timeline_names_the_time_zone_of_the_browser(browser: Browser, store: Served) -> None:
    async with console_tab(browser, timezone_id="Asia/Tokyo") as console:
        page = await console.open(store.url)
        await expect(page.get_by_text("Time zone: Asia/Tokyo")).to_be_visible()


async def test_a_runbook_section_has_an_address_and_links_to_other_sections(console: Console, store: Served) -> None:
    page = await console.open(store.url, "overview?runbook=oarlockquorumatrisk")
    await page.get_by_role("dialog").get_by_role("link", name="OarlockMemberDown").click()
    await expect(page.get_by_role("dialog", name="Runbook: OarlockMemberDown")).to_contain_text("kubectl raft doctor")
    await expect(page.locator("dialog pre:visible").first).to_have_text(re.compile("^oarlock "))
    await page.get_by_text("Commands for Kubernetes").first.click()
    await expect(page.locator("dialog details pre").first).to_be_visible()
    await console.check_accessibility()
    await page.get_by_role("button", name="Close").click()
    await expect(page.get_by_role("dialog")).to_be_hidden()


async def test_each_nearly_full_limit_is_a_problem_with_its_own_remedy(console: Console, store: Served) -> None:
    """The member's own rules make the overview from a prepared status, because filling two tables would take long."""
    limits = [{"name": "leases", "used": 90, "limit": 100}, {"name": "roles", "used": 80, "limit": 100}]
    prepared = overview_observations.overview(overview_observations.observe(a={"limits": limits}))

    async def with_limits(route: Route) -> None:
        await route.fulfill(json=prepared.model_dump(mode="json"))

    await console.page.route("**/v1/overview", with_limits)
    await console.page.route("**/v1/overview?after=*", lambda _: None)  # The next overview never arrives.
    page = await console.open(store.url)
    await expect(verdict(page)).to_contain_text("Degraded: The cluster uses 90% of its limit on leases")
    problems = page.locator(".overview-problems").get_by_role("listitem")
    await expect(problems).to_contain_text(["Revoke unused leases", "Delete unused roles"])
    await problems.last.get_by_role("link", name="Runbook").click()
    await expect(page.get_by_role("dialog", name="Runbook: OarlockSharedLimit")).to_contain_text("etcdctl role delete")


async def test_the_verdict_is_not_healthy_while_a_voter_does_not_count(console: Console, store: Served) -> None:
    """The member's own rules make the overview from a prepared status, because this state lasts only for a moment."""
    unheard = overview_observations.peer(0, None, tracked_seconds=0.1)
    prepared = overview_observations.overview(overview_observations.observe(views={"c": unheard}))
    await console.page.route("**/v1/overview", lambda route: route.fulfill(json=prepared.model_dump(mode="json")))
    await console.page.route("**/v1/overview?after=*", lambda _: None)  # The next overview never arrives.
    page = await console.open(store.url)
    await expect(verdict(page)).to_contain_text("Degraded: c does not count toward the quorum; tolerates no failures")
    await expect(page.locator(".overview-problems")).to_contain_text("no contact with the current leader yet")


async def test_markup_in_the_overview_stays_text(console: Console, store: Served) -> None:
    """A member rejects markup in its own name, so this test changes the responses on their way to the page."""

    async def with_markup(route: Route) -> None:
        await route.fulfill(json=overview)

    overview = (await store.http.get("/v1/overview")).json()
    overview["cluster_id"] = overview["verdict"]["text"] = MARKUP
    overview["members"][0] |= dict.fromkeys(("name", "client_url", "role", "state", "version"), MARKUP)
    overview["events"] = [{"time_ms": overview["time_ms"], "kind": MARKUP, "text": MARKUP}]
    texts = dict.fromkeys(("code", "member", "summary", "detail"), MARKUP)
    overview["problems"] = [{**texts, "severity": "warning", "runbook": "javascript:alert(1)#" + MARKUP}]
    await console.page.route("**/v1/overview", with_markup)
    await console.page.route("**/v1/overview?after=*", lambda _: None)  # The next overview never arrives.
    page = await console.open(store.url)
    await expect(row(page, MARKUP).get_by_text(MARKUP)).to_have_count(5)
    await expect(page.get_by_role("list", name="Events")).to_contain_text(MARKUP)
    await expect(page.get_by_text(f"{MARKUP}. {MARKUP}")).to_be_visible()
    await expect(verdict(page)).to_contain_text(MARKUP)
    await expect(page.get_by_role("link", name="Runbook")).to_have_attribute("href", re.compile(r"^#/\?runbook="))
    await expect(page.get_by_role("main").locator("img, b")).to_have_count(0)
    await expect(health(page)).to_have_text(MARKUP)


async def test_the_overview_shows_class_versions_and_a_failed_migration(
    console: Console, tmp_path: pathlib.Path
) -> None:
    console.allow_disconnects()
    console.allow_statuses(503)
    releases = pathlib.Path(__file__).parents[1] / "integration/support/releases_machine.py"
    async with cluster(tmp_path, "a", options=["--machine", f"{releases}:V1"]) as running:
        member = running.members["a"]
        page = await console.open(member.client_url)
        summary = page.get_by_role("region", name="State machine")
        await expect(summary).to_contain_text("Class version 1 is active.")
        member.kill()
        member.options = ["--machine", f"{releases}:RAISES"]
        member.start()
        await expect(summary).to_contain_text("The migration to version 2 has failed.")
        await expect(verdict(page)).to_contain_text("Degraded: The migration")
        await expect(row(page, "a")).to_contain_text("class 2")
        await console.check_accessibility()
