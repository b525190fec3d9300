"""Benchmarks/foresight.py, against examples and an exhaustive search."""

import itertools
import random
import runpy
import unittest
from pathlib import Path

MODULE = runpy.run_path(str(Path(__file__).resolve().parents[2] / "Benchmarks/foresight.py"))
Use, least_download = MODULE["Use"], MODULE["least_download"]


def best_of_whole_layers(uses, capacity):
    """Tries every set of layers for every night."""
    sizes = {use.layer: use for use in uses}
    costs = {frozenset(): 0}
    for day in range(max(use.day for use in uses) + 1):
        needed, following = {use.layer for use in uses if use.day == day}, {}
        for kept, cost in costs.items():
            cost += sum(sizes[layer].download_bytes for layer in needed - kept)
            for count in range(len(kept | needed) + 1):
                for choice in map(frozenset, itertools.combinations(kept | needed, count)):
                    if sum(sizes[layer].stored_bytes for layer in choice) <= capacity:
                        following[choice] = min(cost, following.get(choice, cost))
        costs = following
    return min(costs.values())


class Foresight(unittest.TestCase):
    def test_a_layer_is_downloaded_once_a_day_at_most_and_once_at_least(self):
        uses = [Use("a", day, 30, 10) for day in (0, 0, 1, 3)]
        self.assertEqual([least_download(uses, capacity) for capacity in (0, 15, 30, 1000)], [30, 20, 10, 10])
        self.assertEqual(least_download([], 10), 0)

    def test_a_stable_node_keeps_a_layer_from_its_first_use_there(self):
        uses = [Use("a", 0, 30, 10), Use("a", 1, 30, 10), Use("a", 1, 30, 10, True), Use("a", 2, 30, 10)]
        self.assertEqual(least_download(uses, 0), 20)

    def test_two_short_stays_displace_a_long_one(self):
        uses = [Use(layer, day, 1, size) for layer, size, days in [("a", 5, (0, 2)), ("b", 3, (0, 1)), ("c", 3, (1, 2))] for day in days]
        self.assertEqual(least_download(uses, 1), 5 + 3 + 3 + 5)

    def test_it_is_exact_for_layers_of_one_size_and_a_lower_bound_otherwise(self):
        generator = random.Random(1)
        for largest in [1, 5] * 40:
            sizes = {layer: (generator.randint(1, largest), generator.randint(1, 9)) for layer in "abcd"}
            uses = [Use(layer, generator.randrange(5), *sizes[layer]) for layer in generator.choices("abcd", k=12)]
            capacity = generator.randint(0, 3 * largest)
            with self.subTest(uses=uses, capacity=capacity):
                check = self.assertEqual if largest == 1 else self.assertLessEqual
                check(least_download(uses, capacity), best_of_whole_layers(uses, capacity))
