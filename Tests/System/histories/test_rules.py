"""The parts that need no containerd."""

import itertools
import re
import unittest
from pathlib import Path

import pytest

from . import steps
from .contention import SmallDisk
from .facts import Difference, Facts
from .generator import generate
from .second_tenant import generate_contended
from .shrinker import shrink, tidy
from .steps import parse
from .troubles import generate_troubled

HISTORIES = [generate(seed) for seed in range(300)]
CONTENDED = [generate_contended(seed) for seed in range(100)]
TROUBLED = [generate_troubled(seed) for seed in range(1500)]


@pytest.fixture(scope="module")
def workspace():
    """Replaces the fixture that needs root."""


def after(history):
    """The facts if every pull succeeds at once, unless one of its layers is held."""
    facts = Facts()
    for step in parse(history):
        facts.apply(step)
        for pod in facts.pods.values():
            if pod.is_pulling and not facts.held & set(pod.build.layers):
                facts.end_pull(pod, pod.gets_layers)
    return facts


class GeneratorTests(unittest.TestCase):
    def test_a_seed_gives_one_history(self):
        self.assertEqual(HISTORIES[:20], [generate(seed) for seed in range(20)])
        self.assertEqual(TROUBLED[:20], [generate_troubled(seed) for seed in range(20)])
        self.assertEqual(len(HISTORIES), len(set(map(tuple, HISTORIES))))

    def test_a_history_survives_its_text(self):
        for history in HISTORIES + CONTENDED + TROUBLED:
            self.assertEqual(history, parse(steps.text(history)))

    def test_every_word_of_the_grammar_occurs(self):
        everything = " ".join(map(steps.text, HISTORIES + CONTENDED + TROUBLED))
        for word in set(re.findall(r"[a-z][a-z0-9-]{3,}", " ".join([*steps.GRAMMAR, *steps.GRAMMAR.values()]))) - {"a-z0-9-"}:
            self.assertIn(word, everything)

    def test_only_contention_fills_the_disk(self):
        for history in [*HISTORIES, *steps.regressions().values()]:
            self.assertNotRegex(steps.text(history), r"fill |\dx\d")

    def test_only_clusters_have_steps_that_need_the_watchdog(self):
        for history in [*HISTORIES, *CONTENDED, *steps.regressions().values()]:
            self.assertNotRegex(steps.text(history), "replace |restart containerd")

    def test_each_trouble_meets_the_other_steps(self):
        pairs = {pair for history in TROUBLED for pair in itertools.product({step.verb for step in history}, repeat=2)}
        others = set(steps.GRAMMAR) - {"fill", "throttle"}
        troubles = "copy", "probe", "freeze", "flood", "retained", "replace", "expire", "guess"
        self.assertEqual(set(), set(itertools.product(troubles, others)) - pairs)

    def test_the_images_fit_on_the_small_disk(self):
        peaks = []
        for history in CONTENDED:
            facts, present = Facts(), {}
            for step in history:
                if step.verb == "push":
                    facts.apply(step)
                elif step.verb == "pull":
                    present[step.words[0]] = sum(sum(steps.size_of(layer)) for layer in facts.tags[step.words[1]].layers)
                    peaks.append(sum(present.values()))
                elif step.verb == "remove":
                    present.pop(step.words[0], None)
        self.assertTrue(0.5 < (share := 1024 * max(peaks) / SmallDisk.SIZE) < 0.65, share)

    def test_regressions_name_only_what_exists(self):
        for title, history in (steps.regressions() | steps.regressions(of_cluster=True)).items():
            self.assertEqual(history, tidy(history), title)

    def test_a_mistyped_step_is_refused(self):
        for text in ("pul p1 plain/app:1", "pull p1", "push plain/app:1 a.xz", "share plain/app:1", "collect now"):
            with self.assertRaisesRegex(ValueError, "not a step"):
                parse(text)


class ShrinkerTests(unittest.TestCase):
    def test_only_what_the_failure_needs_remains(self):
        def fails(history):
            return bool(re.search(r"indexed.*; pull .*; rotate .*; read ", steps.text(history)))

        failing = [history for history in HISTORIES if fails(tidy(history))]
        self.assertGreater(len(failing), 5)
        for history in failing:
            *_, shortest = [history, *shrink(history, fails)]
            self.assertTrue(fails(shortest))
            self.assertLessEqual(len(shortest), 9, steps.text(shortest))
            for place in range(len(shortest)):
                self.assertFalse(fails(tidy(shortest[:place] + shortest[place + 1:])))

    def test_no_history_is_tried_twice(self):
        tried = []
        self.assertEqual([], list(shrink(HISTORIES[0], lambda history: tried.append(tuple(history)))))
        self.assertEqual(len(tried), len(set(tried)))

    def test_layers_and_options_go(self):
        history = parse("push plain/app:1 a,b,c indexed; hold b; pull p1 plain/app:1 digest; start p1")
        *_, shortest = shrink(history, lambda candidate: bool(re.search("hold b.*pull", steps.text(candidate))))
        self.assertEqual("push plain/app:1 b; hold b; pull p1 plain/app:1", steps.text(shortest))


class DifferenceTests(unittest.TestCase):
    def test_the_manual_has_the_same_names(self):
        page = (Path(__file__).parent / "README.md").read_text()
        section = page.split("## Allowed differences\n")[1].split("\n#")[0]
        self.assertLessEqual(set(Difference), set(re.findall(r"^\| `([a-z-]+)` \|", section, re.MULTILINE)))

    def test_a_pod_may_die_only_when_no_repository_of_its_pulls_serves_it(self):
        promoted = "push plain/one:1 a; pull p1 plain/one:1; push plain/two:1 a; delete plain/one"
        rotated = "push plain/private:1 a; pull p1 plain/private:1; rotate plain/private"
        for history, allowed in ((promoted, Difference.DELETED_IMAGE), (f"{promoted}; pull p2 plain/two:1", None),
                                 (rotated, Difference.REVOKED_CREDENTIALS), (f"{rotated}; pull p2 plain/private:1", None),
                                 (f"{rotated}; pull p2 plain/private:1 old-secret", Difference.REVOKED_CREDENTIALS)):
            facts = after(history)
            self.assertEqual(allowed, facts.read_may_fail(facts.pods["p1"]), history)

    def test_a_refusal_excuses_nothing_after_the_time_of_a_download(self):
        for before, allowed in (("wait 12", None), ("wait 3", Difference.REVOKED_CREDENTIALS),
                                ("pause p; wait 12", Difference.REVOKED_CREDENTIALS), ("stall a; wait 12", Difference.REVOKED_CREDENTIALS)):
            facts = after(f"push plain/private:1 a; pull p1 plain/private:1; {before}; rotate plain/private")
            self.assertEqual(allowed, facts.read_may_fail(facts.pods["p1"]), before)

    def test_a_new_pull_ends_a_refusal_unless_the_image_is_deleted(self):
        for change, allowed in (("rotate", None), ("delete", Difference.DELETED_IMAGE)):
            facts = after(f"push plain/private:1 a; pull p1 plain/private:1; {change} plain/private")
            self.assertEqual(allowed, facts.repeated_pull_may_fail(facts.pods["p1"]), change)
            facts.end_repeated_pull(facts.pods["p1"])
            self.assertEqual(allowed, facts.read_may_fail(facts.pods["p1"]), change)

    def test_only_a_refusal_lets_an_image_leave_the_list(self):
        pulls = "push plain/private:1 a; pull p1 plain/private:1; push plain/other:1 b; pull p2 plain/other:1"
        for trouble, is_allowed in (("rotate plain/private", True), ("delete plain/private", True), ("delete plain/other", False),
                                    ("stall a", False), ("flood p 6", False), ("freeze p", False), ("restart containerd stalled", False)):
            facts = after(f"{pulls}; {trouble}")
            self.assertEqual(is_allowed, facts.may_be_unlisted(facts.pods["p1"]), trouble)

    def test_a_job_depends_only_on_its_own_token(self):
        jobs = "push plain/private:1 a; pull p1 plain/private:1 token; pull p2 plain/private:1 token"
        for ending, allowed in (("expire p2", None), ("expire p2; rotate plain/private", None),
                                ("expire p2; expire p1", Difference.REVOKED_CREDENTIALS)):
            facts = after(f"{jobs}; {ending}")
            self.assertEqual(allowed, facts.read_may_fail(facts.pods["p1"]), ending)

    def test_another_command_on_another_node_does_not_excuse_a_probe(self):
        facts = after("join q; push plain/app:1 l1-9000x1; pull q1 plain/app:1; start q1; probe q1 1; limit 240; pull p2 plain/app:1")
        self.assertIsNone(facts.read_may_wait(facts.pods["p2"], is_probe=True))

    def test_a_pull_may_wait_only_for_its_own_layers(self):
        facts = after("push plain/large:1 a,b; push plain/small:1 a,c; hold b; pull p1 plain/large:1")
        self.assertEqual(Difference.UNFINISHED_PULL, facts.pull_may_wait(facts.pods["p1"]))
        self.assertIsNone(facts.pull_may_wait(facts.new_pod("plain/small:1", ())))

    def test_a_layer_that_never_arrived_gives_no_access(self):
        history = "push plain/private:1 a; push plain/tenant:1 a.false; hold a; pull p1 plain/private:1; pull p2 plain/tenant:1"
        for ending, allowed in (("cancel p1; release a", None), ("release a", Difference.EARLIER_SUCCESS)):
            facts = after(f"{history}; {ending}")
            self.assertEqual(allowed, facts.pull_may_succeed(facts.pods["p2"]), ending)

    def test_a_copy_may_read_only_what_its_node_has_or_anyone_could_get(self):
        for repository, pod, option, forbidden in (("private", "q2", "", {"a", "b"}), ("private", "q2", "index", {"a", "b"}),
                                                   ("private", "q2", "base", {"b"}), ("private", "p2", "", set()),
                                                   ("public", "q2", "", set())):
            facts = after(f"join q; push plain/{repository}:1 a,b indexed; pull p1 plain/{repository}:1;"
                          f"copy plain/{repository}:1 tokens/copy:1 {option}; pull {pod} tokens/copy:1")
            self.assertEqual(forbidden, facts.forbidden(facts.pods[pod]), (repository, pod, option))

    def test_no_trouble_of_a_node_lets_a_read_fail(self):
        for trouble in ("freeze p; wait 35", "flood p 6", "limit 240", "restart agent killed"):
            facts = after(f"push plain/app:1 a; pull p1 plain/app:1; start p1; {trouble}")
            self.assertIsNone(facts.read_may_fail(facts.pods["p1"]), trouble)

    def test_a_probe_may_be_late_only_if_the_pull_could_not_foresee_it(self):
        pull = "push plain/app:1 l1-9000x1; pull p1 plain/app:1; start p1"
        for history, allowed in ((f"limit 240; {pull}", None), (f"{pull}; limit 240", Difference.LAZY_READ),
                                 (f"limit 240; {pull}; read p1", Difference.LAZY_READ), (f"{pull}; limit 240; unlimit", None)):
            facts = after(history)
            self.assertEqual(allowed, facts.read_may_wait(facts.pods["p1"], is_probe=True), history)

    def test_the_newest_image_must_be_retained_whatever_happened_to_the_holders(self):
        pull = "push plain/app:1 a; pull p1 plain/app:1"
        for history, is_due in ((f"join r; restart agent killed r; {pull}", True), (f"join r; {pull}; restart agent r", True),
                                (pull, False), (f"join r; {pull}; restart agent killed", False),
                                (f"join r; {pull}; push plain/next:1 b; pull p2 plain/next:1", False)):
            facts = after(history)
            self.assertEqual(is_due, facts.must_be_retained(facts.pods["p1"]), history)
