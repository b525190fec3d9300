"""Counts hedged requests: a reader whose peer is late, as on a busy machine, asks the registry for that chunk as well.

As a program, it reads `chunkctl spans -o json` and prints the most bytes that they can have cost for the repository in its argument.
"""

import json
import sys
from typing import Any

# Just below `minRegistryHedge`. An earlier request is a defect, and is not counted.
DELAY_NANOSECONDS = 240_000_000
# One request is for a chunk. In a compressed layer, it begins at the checkpoint before the chunk.
CHUNK_BYTES, LAYER_BYTES = 1 << 20, 4 << 20


def count(reply: Any, subject: str) -> int:
    """`subject` is a layer's diff ID, or HOST/REPOSITORY."""
    def requests(spans: list[Any], source: str) -> list[Any]:
        return [span for span in spans if span["name"] == "ask" and span["attributes"]["chunkd.source"].startswith(source)]

    def is_hedge(span: Any, peers: list[Any]) -> bool:
        start = int(span["startUnixNanoseconds"])
        return "chunkd.hedge" in span["attributes"] and "chunkd.joined" not in span["attributes"] and any(
            int(peer["startUnixNanoseconds"]) + DELAY_NANOSECONDS <= start for peer in peers)

    traces = [trace["spans"] for trace in reply["traces"]
              if any(span["name"] == "miss" and subject in span["attributes"].values() for span in trace["spans"])]
    return sum(is_hedge(span, requests(spans, "peer/")) for spans in traces for span in requests(spans, "registry/"))


if __name__ == "__main__":
    print(count(json.load(sys.stdin), sys.argv[1]) * LAYER_BYTES)
