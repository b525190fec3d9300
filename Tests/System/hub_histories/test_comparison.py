"""Checks that the comparison excuses no more than the allowed differences, and what also happens without chunkd."""

import pytest

from .comparison import faults
from .steps import Client, Event, Fetch, History
from .worlds import Call, Outcome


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


@pytest.mark.parametrize(("is_large", "wanted", "times", "is_allowed"), [
    (False, "bytes=0-1023", [3], True),
    (False, "bytes=0-1023", [3, 6], True),
    (False, "bytes=0-1023", [2.9], False),
    (False, "bytes=0-1023", [3, 4], False),
    (False, "bytes=0-1024", [3], False),
    (False, "", [3], False),
    (True, "bytes=0-1023", [3], False),
])
def test_only_keep_alive_bytes_may_cost_a_call(is_large: bool, wanted: str, times: list[float], is_allowed: bool) -> None:
    fetch, first = Fetch(Client("curl")), Call("GET", "/file", "", 0)
    expected, found = (Outcome(fetch, 0, may_read=True, is_alone=True, output=b"old", hub_calls=(first, *further))
                       for further in ([], [Call("GET", "/file", wanted, time) for time in times]))
    history = History(3, is_large, access="public", hub="", steps=(fetch,))
    kinds = list(faults(history, [b"old"], expected, found, has_been_corrupt=False))
    assert kinds == ([] if is_allowed else ["costs more of the rate limit"]), kinds
