"""Which port may have how many connections of the files that a process may have open."""

import resource

import pytest

from oarlock.cli.serve.preflight import MIN_FILES, OWN_FILES, USUAL_FILES, divide_descriptors, raise_limit


def test_each_port_gets_the_requested_limit_if_descriptors_suffice() -> None:
    ports = divide_descriptors(USUAL_FILES, 4096)
    assert (ports.client, ports.peer, ports.ops) == (4096, 4096, 4096)


@pytest.mark.parametrize("files", [MIN_FILES, 256, 1024, 4096, 20_000, 65_536])
@pytest.mark.parametrize("wanted", [16, 300, 4096, 1_000_000])
def test_port_limits_leave_descriptors_for_the_members_own_files(files: int, wanted: int) -> None:
    ports = divide_descriptors(files, wanted)
    assert ports.client + ports.peer + ports.ops + OWN_FILES <= files
    assert 16 <= ports.client <= wanted
    assert ports.peer >= 48, "the streams of eight peers, and whoever helps a member in need"
    assert ports.ops >= 16


def test_error_for_too_few_descriptors_states_the_limit_and_the_minimum() -> None:
    with pytest.raises(ValueError, match=rf"{MIN_FILES - 1} files.* needs at least {MIN_FILES}"):
        divide_descriptors(MIN_FILES - 1, 4096)


@pytest.mark.parametrize(
    ("limits", "wanted", "asked", "may_have"),
    [
        ((1024, 4096), 4096, (4096, 4096), 4096),
        ((1024, 1 << 30), 4096, (USUAL_FILES, 1 << 30), USUAL_FILES),
        ((1024, 1 << 30), 100_000, (OWN_FILES + 300_000, 1 << 30), OWN_FILES + 300_000),
        ((1 << 20, 1 << 20), 4096, None, 1 << 20),
    ],
)
def test_descriptor_limit_is_raised_only_as_far_as_needed(
    monkeypatch: pytest.MonkeyPatch,
    limits: tuple[int, int],
    wanted: int,
    asked: tuple[int, int] | None,
    may_have: int,
) -> None:
    calls = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: limits)
    monkeypatch.setattr(resource, "setrlimit", lambda _, new: calls.append(new))
    assert raise_limit(wanted) == may_have
    assert calls == ([asked] if asked else [])


def test_current_descriptor_limit_is_used_if_it_cannot_be_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    def forbidden(_: int, new: tuple[int, int]) -> None:
        raise PermissionError("not here")

    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", forbidden)
    assert raise_limit(4096) == 1024
