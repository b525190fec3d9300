"""What a history consists of, how one is generated, and how it is made shorter. These are values."""

import dataclasses
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

MIB = 1 << 20
PIECE = 4 * MIB


@dataclass(frozen=True)
class Client:
    """A function of programs.py, and the packages with which it runs."""

    function: str
    packages: str = "2.8"

    def __str__(self) -> str:
        return self.function if self.function in ("curl", "wget", "aria2", "curl_range") else f"{self.function} ({self.packages})"

    @property
    def reads_part(self) -> bool:
        return self.function in ("curl_range", "seek")

    @property
    def uses_ranges(self) -> bool:
        """Whether it asks for small ranges, which a node that lacks the file passes on from the origin."""
        return self.reads_part or self.function == "datasets"


CLIENTS = [
    *(Client(function, version) for function in ("download", "stream") for version in ("2.8", "1.33", "0.36")),
    Client("download", "0.31 with hf_transfer"), Client("seek"), Client("seek", "0.36"),
    Client("curl"), Client("curl_range"), Client("curl_range"), Client("wget"), Client("aria2")]
LONG_CLIENTS = [Client("datasets", "datasets")] * 2


@dataclass(frozen=True)
class Event:
    """`restart`, `damage` and `evict` happen to a node, and `move` to the branch. The others need a paused client."""

    name: str
    node: int = 1
    offset: int = 0

    def __str__(self) -> str:
        return {
            "restart": f"the agent of node {self.node} restarts",
            "damage": f"byte {self.offset} is damaged on node {self.node}, which serves it to its peer",
            "evict": f"node {self.node} removes unused files",
            "move": "the branch moves to a commit with other content",
            "revoke": "the token loses its access",
            "cut": "the client's connections break",
            "kill": "the client is killed, and is started again with its files",
        }[self.name]


@dataclass(frozen=True)
class Fetch:
    client: Client
    node: int = 1
    has_token: bool = False
    part: tuple[int, int] = (0, 0)  # the first byte and the length, for a client that reads a part
    form: str = "bounded"  # of curl_range's request
    pause: int | None = None  # the bytes after which the client's network stands still during `meanwhile`
    meanwhile: tuple["Step", ...] = ()
    # "held": large responses stand still soon after the pause, or from their start if there is none. "corrupt": the middle byte is
    # wrong. Both end with the pause. "throttled": the next request gets a 429.
    origin: str = ""

    def __str__(self) -> str:
        words = [f"{self.client} on node {self.node}", "with a token" * self.has_token]
        if self.client.reads_part:
            words.append(f"reads {self.part[1]} bytes at {self.part[0]}" + f" ({self.form})" * (self.client.function == "curl_range"))
        words += [f"while the origin is {self.origin}" * bool(self.origin), f"pauses after {self.pause} bytes" * (self.pause is not None)]
        return ", ".join(filter(None, words)) + "".join(f"\n       meanwhile: {step}" for step in self.meanwhile)

    def has(self, name: str) -> bool:
        return any(isinstance(step, Event) and step.name == name for step in self.meanwhile)


Step = Event | Fetch


@dataclass(frozen=True)
class History:
    size: int
    is_large: bool  # whether the file is in LFS
    access: str
    hub: str  # "limited": the address has no anonymous requests left. "mirror": it serves files itself.
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        head = f"a {self.access} repository has a file of {self.size} bytes in {'LFS' if self.is_large else 'git'}"
        head += {"": "", "limited": "; anonymous requests are rate-limited", "mirror": "; the Hub is a mirror without a CDN"}[self.hub]
        return "\n".join([f"    {head}", *(f"    {number}. {step}" for number, step in enumerate(self.steps, 1))])

    def shorter(self) -> Iterator["History"]:
        """The histories that lack one step or circumstance."""
        for number in range(len(self.steps)):
            yield replace(self, steps=self.steps[:number] + self.steps[number + 1:])
        for number, step in enumerate(self.steps):
            for simple in simpler(step) if isinstance(step, Fetch) else ():
                yield replace(self, steps=(*self.steps[:number], simple, *self.steps[number + 1:]))
        if self.hub:
            yield replace(self, hub="")
        if self.access != "public":
            yield replace(self, access="public")


def simpler(fetch: Fetch) -> Iterator[Fetch]:
    if fetch.pause is not None:
        yield replace(fetch, pause=None, meanwhile=(), origin=fetch.origin.replace("held", ""))
    yield from (step for step in fetch.meanwhile if isinstance(step, Fetch))
    for number in range(len(fetch.meanwhile)):
        yield replace(fetch, meanwhile=fetch.meanwhile[:number] + fetch.meanwhile[number + 1:])
    if fetch.origin:
        yield replace(fetch, origin="")


@dataclasses.dataclass
class Generator:
    random: random.Random
    clients: list[Client]

    def pick(self, **weights: float) -> str:
        return self.random.choices(list(weights), list(weights.values()))[0].removeprefix("none")

    def history(self) -> History:
        is_large = self.random.random() < 0.85
        mebibytes = self.random.choice([0, 3, 9, 13, 13, 17] if is_large else [0, 2])
        size = mebibytes * MIB + self.random.choice([MIB, self.random.randrange(1, MIB), self.random.randrange(1, MIB)])
        history = History(size, is_large, self.pick(public=3, gated=1, private=1), self.pick(none=6, limited=1, mirror=1), ())
        steps: list[Step] = [self.fetch(history)]
        for _ in range(self.random.randrange(3)):
            if name := self.pick(none=6, damage=3, evict=1, move=1, restart=0.5, revoke=0.5):
                steps.append(self.event(name, history, steps[-1].node))
            steps.append(self.fetch(history))
        return replace(history, steps=tuple(steps))

    def offset(self, size: int) -> int:
        """Often next to the end of a chunk, or of the file."""
        edge = self.random.choice([0, size, self.random.randrange(size) // MIB * MIB]) + self.random.randrange(-2, 2)
        return self.random.choice([self.random.randrange(size), min(max(edge, 0), size - 1)])

    def event(self, name: str, history: History, node: int) -> Event:
        return Event(name, node, self.offset(history.size) if name == "damage" else 0)

    def fetch(self, history: History, is_nested: bool = False) -> Fetch:
        # The Hub's client would wait five minutes for the rate limit.
        has_token = history.hub == "limited" or self.random.random() < (0.4 if history.access == "public" else 0.9)
        fetch = Fetch(self.random.choice(self.clients), self.random.choice([1, 1, 2]), has_token)
        if fetch.client.reads_part:
            length = self.random.choice([1, 8, 100_000, 2 * MIB, 9 * MIB])
            form = self.pick(bounded=3, open=2, suffix=2, beyond=1, current=1, stale=1, head=1)
            fetch = replace(fetch, part=(self.offset(history.size), length), form=form)
        if is_nested:
            return fetch
        if fetch.client.reads_part:
            is_header = length < MIB and (form in ("bounded", "suffix") or fetch.client.function == "seek") and history.is_large
            return replace(fetch, origin=self.pick(none=4, held=4 * is_header, throttled=1, corrupt=1))
        if history.size < MIB // 2 or self.random.random() < 0.3:
            return replace(fetch, origin=self.pick(none=8, throttled=1, corrupt=1))
        origin = self.pick(none=5, held=3 * history.is_large, corrupt=1)
        ending = self.pick(cut=3, kill=2, restart=2, none=1)
        # Other clients would join parts of two commits, also without chunkd.
        follows_link = fetch.client.function in ("wget", "aria2") and ending != "kill" and history.is_large
        keeps_commit = fetch.client.function == "download" or follows_link
        meanwhile: list[Step] = []
        if name := self.pick(none=5, damage=1, evict=1, move=2 * keeps_commit, revoke=0.5, fetch=1.5 * (not origin)):
            meanwhile.append(self.fetch(history, is_nested=True) if name == "fetch" else self.event(name, history, fetch.node))
        if ending:
            meanwhile.append(Event(ending, fetch.node))
        return replace(fetch, pause=self.random.randrange(MIB // 4, history.size * 3 // 4), meanwhile=tuple(meanwhile), origin=origin)
