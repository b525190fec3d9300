"""Compares what clients get with and without chunkd. ../histories/README.md names the allowed differences."""

import re
from collections.abc import Iterator

from .steps import Fetch, History
from .worlds import Call, Outcome

# hf_transfer gives up if its first request breaks, or more than three at once. Timing decides which are open at a pause.
NOT_RETRIED = ("Error while downloading: error sending request", "too many failures in parallel")
# The service holds back so many bytes, and sends one at this interval.
KEEP_ALIVE_BYTES, KEEP_ALIVE_SECONDS = 1024, 3


def is_view(fetch: Fetch, output: bytes, content: bytes) -> bool:
    """Whether this is what the client should make of a file with this content."""
    if fetch.client.function == "seek":
        return output == content[fetch.part[0]:][:fetch.part[1]]
    if fetch.client.function != "curl_range":
        return output == content
    head, _, body = output.partition(b"\n")
    if head.startswith(b"206"):
        first, last = map(int, head.split()[-1].split(b"/")[0].split(b"-"))
        return body == content[first:last + 1]
    return body == (b"" if head.startswith(b"416") else str(len(content)).encode() if fetch.form == "head" else content)


def as_corrupted(content: bytes) -> bytes:
    middle = len(content) // 2
    return content[:middle] + bytes([content[middle] ^ 0xFF]) + content[middle + 1:]


def describe(outcome: Outcome) -> str:
    head = outcome.output.partition(b"\n")[0].decode() + ", " if outcome.fetch.client.function == "curl_range" else ""
    result = outcome.error or f"{head}{len(outcome.output)} bytes"
    return f"{result}; {len(outcome.hub_calls)} calls to the Hub" + "".join(
        f"\n        {call.time - outcome.hub_calls[0].time:.1f} s: {call.method} {call.path} {call.range}" for call in outcome.hub_calls)


def keep_alives(calls: tuple[Call, ...]) -> int:
    """How many of these read a few bytes for a waiting client. Each needs a full pause, and so does its repetition."""
    found: list[tuple[str, str]] = []
    for call in calls:
        ends, key = re.fullmatch(r"bytes=(\d+)-(\d+)", call.range), (call.path, call.range)
        if ends and int(ends[2]) - int(ends[1]) < KEEP_ALIVE_BYTES and (
                call.time - calls[0].time >= KEEP_ALIVE_SECONDS * (1 + found.count(key))):
            found.append(key)
    return len(found)


def differences(history: History, versions: list[bytes], alone: list[Outcome], served: list[Outcome]) -> Iterator[tuple[str, str]]:
    """Each is a kind, which a shorter history must have too, and its details."""
    has_been_corrupt = False
    for expected, found in zip(alone, served, strict=True):
        fetch, has_been_corrupt = found.fetch, has_been_corrupt or found.fetch.origin == "corrupt"
        for kind in faults(history, versions[found.first_version:found.last_version + 1], expected, found, has_been_corrupt):
            yield f"{fetch.client} {kind}", f"without chunkd: {describe(expected)}\n    with chunkd: {describe(found)}"


def faults(history: History, versions: list[bytes], expected: Outcome, found: Outcome, has_been_corrupt: bool) -> Iterator[str]:
    fetch = found.fetch
    if not found.may_read and not found.error:
        yield "gets a file without access"
    if found.is_left_damaged:
        yield "leaves the damage unrepaired"
    if found.error:
        # corrupt-origin, forgotten-link
        is_allowed = has_been_corrupt or fetch.has("restart") and fetch.has("revoke") and history.access != "public"
        # Unless it has paused, the client was interrupted at another point than without chunkd.
        is_comparable = not fetch.meanwhile or found.has_paused and expected.has_paused
        if (fetch.has("cut") or fetch.has("restart")) and any(error in found.error for error in NOT_RETRIED):
            is_comparable = False
        # aria2 resolves the branch again for a new connection, and refuses another size. Timing decides whether it keeps an old link.
        if fetch.client.function == "aria2" and fetch.has("move") and found.error.startswith("OSError: status 8:"):
            is_comparable = False
        if not expected.error and (found.error == "it does not end" or is_comparable and not is_allowed):
            yield "fails"
        return
    # As without chunkd, the origin's own mistake reaches a client in a small range, and stays if a restart loses its receipt.
    if fetch.origin == "corrupt" and (fetch.client.uses_ranges or fetch.has("restart")):
        versions = [*versions, *map(as_corrupted, versions)]
    if not any(is_view(fetch, found.output, content) for content in versions):
        yield "gets wrong bytes"
    elif not expected.error and len(versions) == 1 and fetch.origin != "corrupt" and found.output != expected.output:
        yield "gets another answer"
    # mirror-pieces
    is_plain = history.hub != "mirror" and not (has_been_corrupt or expected.error or fetch.origin == "throttled")
    # slow-small-file. A large file's keep-alive bytes come from the CDN.
    calls = len(found.hub_calls) - (0 if history.is_large else keep_alives(found.hub_calls))
    # How often an interrupted client asks again depends on timing. So does the number of aria2's connections.
    if is_plain and found.is_alone and fetch.client.function != "aria2" and calls > len(expected.hub_calls):
        yield "costs more of the rate limit"
