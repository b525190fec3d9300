#!/usr/bin/env python3
"""Stands in for the test bundle.

The file `plan` beside it has a letter for each run of each test: `p` passes, `f` fails, `s` is skipped, `c` ends the whole
run in the middle of an event, `o` passes while its suite fails, and `x` is listed but never run.
"""

import json
import pathlib
import re
import sys

file = pathlib.Path(__file__).with_name("plan")
plan = json.loads(file.read_text())
if "--list-tests" in sys.argv:
    print(*plan, sep="\n")
    sys.exit()
options = dict(zip(sys.argv, sys.argv[1:], strict=False))
events = pathlib.Path(options["--event-stream-output-path"]).open("w", buffering=1)  # noqa: SIM115


def write(kind, payload):
    events.write(json.dumps({"version": 0, "kind": kind, "payload": payload}) + "\n")


def tell(kind, text, test=None, symbol="default", **more):
    print(text, flush=True)
    write("event", {"kind": kind, "testID": test, "instant": {"absolute": 1.0}, "messages": [{"symbol": symbol, "text": text}], **more})


status = 0
for name, outcomes in plan.items():
    test = name + "/File.swift:1:2"
    if outcomes == "x" or not re.search(options["--filter"], test) or re.search(options.get("--skip", "^$"), test):
        continue
    outcome, plan[name] = outcomes[0], outcomes[1:] or outcomes
    file.write_text(json.dumps(plan))
    write("test", {"kind": "function", "id": test, "name": name})
    if outcome == "s":
        tell("testSkipped", f"Test {name} skipped", test, "skip")
        continue
    tell("testStarted", f"Test {name} started", test)
    if outcome == "c":
        events.write('{"version": 0, "ki')
        sys.exit(133)
    if outcome in "fo":
        status = 1
        issue = {"sourceLocation": {"fileID": "Module/File.swift", "line": 3}}
        tell("issueRecorded", "Expectation failed", test if outcome == "f" else name.split("/")[0], "fail", issue=issue)
    tell("testEnded", f"Test {name} ended", test)
tell("runEnded", "Test run ended")
sys.exit(status)
