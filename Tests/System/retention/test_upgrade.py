"""An upgrade restarts every agent, and the budgets are usually full."""

import json

import pytest
from fleet.scene import MEBIBYTE, equal

from .pools import eventually


@pytest.mark.long
def test_full_holders_take_new_images_after_their_restarts(pools):
    """Each holder fits two images, which have about 4 MiB with their BusyBox."""
    holders, worker = pools.add_holders(2, "10MiB"), pools.add()

    def retain_new(count=1):
        images = [pools.image(f"app-{next(pools.numbers)}", pools.layer(2 * MEBIBYTE)) for _ in range(count)]
        for image in images:
            pools.run(worker, image)
        eventually("the new images are retained", lambda: [pools.state(image.manifest) for image in images],
                   lambda states: all(state.get("copies") for state in states), 60)

    retain_new(4)
    # The second round lets a holder see another leave that it has heard from while it started.
    pools.fleet.restart(*holders)
    pools.fleet.restart(*holders)
    retain_new()
    offers = [offer for holder in holders for offer in json.loads((holder.state / "agent/retention.json").read_text())["images"]]
    equal(len({offer["member"] for offer in offers}), 1)
