"""Checks that the comparison excuses no more than what also happens without chunkd."""

import pytest

from .comparison import faults
from .steps import Client, Event, Fetch, History
from .worlds import Outcome


@pytest.mark.parametrize(("client", "event", "error", "kinds"), [
    ("aria2", "move", "OSError: status 8:", []),
    ("aria2", "move", "OSError: status 1:", ["fails"]),
    ("aria2", "move", "", ["gets wrong bytes"]),
    ("aria2", "evict", "OSError: status 8:", ["fails"]),
    ("wget", "move", "OSError: status 8:", ["fails"]),
])
def test_only_aria2_may_refuse_a_moved_branch(client: str, event: str, error: str, kinds: list[str]) -> None:
    fetch = Fetch(Client(client), pause=1, meanwhile=(Event(event), Event("cut")))
    expected = Outcome(fetch, 0, may_read=True, is_alone=False, has_paused=True, output=b"old")
    found = Outcome(fetch, 0, may_read=True, is_alone=False, has_paused=True, output=b"mixed", error=error)
    history = History(3, is_large=True, access="public", hub="", steps=(fetch,))
    assert list(faults(history, [b"old", b"newer"], expected, found, has_been_corrupt=False)) == kinds
