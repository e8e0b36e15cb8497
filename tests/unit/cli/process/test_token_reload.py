"""A member's tokens follow their files while it runs."""

import asyncio
from pathlib import Path

import pytest
from tests.support.transport_harness import until

from oarlock.cli.process import token_reload
from oarlock.cli.process.token_reload import read_tokens, reload_tokens
from oarlock.peers.tokens import ClusterTokens


async def test_a_token_is_replaced_without_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(token_reload, "EVERY_SECONDS", 0.001)
    sent, accepted = tmp_path / "token", tmp_path / "accepted"
    sent.write_text("old\n")
    tokens = ClusterTokens(*read_tokens(sent, [accepted]))
    following = asyncio.create_task(reload_tokens(tokens, sent, [accepted]))
    accepted.write_bytes(b"\xef\xbb\xbfnew\r\n")
    await until(lambda: tokens.known == ("old", "new"), "the files are read")
    sent.write_text("new")
    await until(lambda: tokens.known == ("new",), "the files are read")  # one token in two files is one token
    accepted.write_text("old")
    await until(lambda: tokens.known == ("new", "old"), "the files are read")
    sent.write_text("")  # somebody saves it, or a disk is full
    accepted.write_text("other")
    await asyncio.sleep(0.05)
    assert tokens.known == ("new", "old"), "a file without a token changes nothing"
    sent.write_text("new")
    accepted.unlink()
    await until(lambda: tokens.known == ("new",), "the files are read")
    assert tokens.admits(b"Bearer new")
    assert not tokens.admits(b"Bearer old")
    following.cancel()
