"""Kills processes of several nodes over and over while golden readers read their images."""

import collections
import contextlib
import os
import random
import signal
import threading
import time

import rig
from reading import begin_all, total

# Seconds between two images that come to a node.
TURNS = (1, 3)
# Seconds after which a mount, verification or removal is left to finish. A full pull would otherwise begin again for ever.
TRUCE = 1
LOOK_EVERY = 10
# Seconds that a storm may take longer than it was asked to, until the minimums of tally.py are reached.
OVERTIME = 180


class Storm:
    def __init__(self, killers, readings, routes, seed):
        """`killers`: by the name of a process, a function that waits a while and one that kills it on a node.
        The second returns when it did, or None."""
        self.killers, self.readings, self.routes, self.seed = killers, readings, routes, seed
        self.lock, self.kills, self.failure = threading.Lock(), collections.Counter(), None
        self.over = threading.Event()

    def work(self, name, reading, chance):
        wait, strike = self.killers[name]
        try:
            while not self.over.is_set():
                wait(reading.node, chance)
                if self.is_spared(reading):
                    continue
                if moment := strike(reading.node):
                    with self.lock:
                        self.kills[name] += 1
                        reading.faults.append((moment, moment))
        except Exception as failure:
            self.failure = failure
            self.over.set()

    def is_spared(self, reading):
        """Every kill restarts hydration's delay of up to ten seconds, so the first node rests until a minute has its hydrated image."""
        now, hydrated = time.monotonic(), sum(each.counts["hydrated"] for each in self.readings)
        if reading is self.readings[0] and hydrated <= (now - self.began) // 60:
            return True
        return now > reading.busy_since + TRUCE

    def problems(self, found, seconds):
        spared = [f"no kill of {name}" for name in self.killers if not self.kills[name]]
        return found.harm() + spared + found.shortfalls(self.routes, seconds, len(self.readings) > 1)

    def run(self, seconds, interrupted):
        """Until the time is over, or something is wrong, or an interrupt. Prints a table, and returns what is saved."""
        begin_all(self.readings, TURNS)
        threads = [threading.Thread(target=self.work, args=(name, reading, random.Random(f"{self.seed} {name} {at}")), daemon=True)
                   for at, reading in enumerate(self.readings) for name in self.killers]
        self.began = began = time.monotonic()
        for thread in threads:
            thread.start()
        try:
            while not self.over.wait(LOOK_EVERY) and not interrupted.is_set():
                found, elapsed = total(self.readings), time.monotonic() - began
                rig.say(f"   {elapsed:.0f} s: {sum(self.kills.values()):,} kills, {found.total('mounts'):,} mounts, "
                        f"{found.total('reads'):,} reads, {found.total('coldReads'):,} cold")
                if elapsed > seconds:
                    rig.say(f"      lacking: {'; '.join(self.problems(found, seconds)) or 'nothing'}")
                for reading in self.readings:
                    reading.check()
                if found.harm() or elapsed > seconds + OVERTIME or elapsed > seconds and not self.problems(found, seconds):
                    break
        finally:
            self.over.set()
            for thread in threads:
                thread.join(120)
        elapsed = time.monotonic() - began
        try:
            if self.failure:
                raise self.failure
            for reading in self.readings:
                reading.finish()
        finally:
            found = total(self.readings)
            print("".join(f"{'kills of ' + name:44}{count:14,}\n" for name, count in self.kills.items()) + found.table(), flush=True)
        node = self.readings[0].node
        return {"commit": node.call("GET", "/v1/version").get("commit"), "nodes": len(self.readings), "engine": node.engine,
                "seconds": round(elapsed), "kills": dict(self.kills), **found.record(), "problems": self.problems(found, seconds)}


def kill(process):
    """When it was killed. It must not have ended by itself."""
    moment = time.monotonic()
    process.kill()
    if process.child.returncode != -signal.SIGKILL:
        raise rig.Failed(f"the process that writes {process.log} ended by itself, with status {process.child.returncode}")
    return moment


def await_chunkd(node, chance):
    """Any moment of its life: while it starts, mounts or fetches. One in twelve lives long enough to hydrate an image."""
    if chance.random() < 0.25:
        time.sleep(chance.uniform(0, 0.1))
    else:
        rig.until(60, "chunkd reaches chunkgate", lambda: node.agent.child.poll() is not None or node.is_connected())
        time.sleep(chance.uniform(1.5, 3) if chance.random() < 1 / 9 else chance.uniform(0, 0.3))
        node.observe()


def kill_chunkd(node):
    moment = kill(node.agent)
    node.begin_agent()
    return moment


def kill_worker(node):
    for worker in node.gate.children():
        with contextlib.suppress(ProcessLookupError):
            moment = time.monotonic()
            os.kill(worker, signal.SIGKILL)
            return moment
    return None


def kill_snapshotter(node):
    moment = kill(node.snapshotter)
    node.begin_snapshotter()
    return moment


def pause(shortest, longest):
    return lambda _node, chance: time.sleep(chance.uniform(shortest, longest))


KILLERS = {
    "chunkd": (await_chunkd, kill_chunkd),
    # After more than three ends in ten seconds the keeper makes pauses, which are short at this rate.
    "chunkgate's worker": (pause(0.5, 3.5), kill_worker),
    # containerd takes a second to connect again.
    "chunksnap": (pause(1, 6), kill_snapshotter),
}
