"""Shortens a failing history. Any part of a history is a history, since impossible steps are skipped."""

from .steps import FIRST_NODE, INDEX_REQUESTS, READS, Step, content_of, repository_of

OPTIONS = ("indexed", "rebuilt", "index", "layers", "digest", "killed", "base", "token", "stalled")
HOLDS = ("hold", "stall", "throttle")


def shrink(history, fails):
    """Yields ever simpler histories for which `fails` is true. The caller may stop at any time."""
    tried, history = set(), tidy(history)
    while True:
        for candidate in map(tidy, simpler(history)):
            if candidate and candidate != history and tuple(candidate) not in tried:
                tried.add(tuple(candidate))
                if fails(candidate):
                    history = candidate
                    yield history
                    break
        else:
            return


def simpler(history):
    """The largest cuts come first, because each attempt takes seconds."""
    for verbs in (("restart",), ("fill",), HOLDS, ("share", "unshare"), ("start", "read", "stop"), ("rotate", "delete"),
                  ("cancel", "remove"), ("freeze", "thaw"), ("wait",), ("flood", "unflood"), ("limit", "unlimit"), ("copy",),
                  ("probe",), ("retained",), ("join",), ("pause", "resume"), ("expire",), ("replace",), ("guess",)):
        yield [step for step in history if step.verb not in verbs]
    for verb in ("pull", None):
        for place in reversed(range(len(history))):
            if verb in (None, history[place].verb):
                yield history[:place] + history[place + 1:]
    for content in sorted({content_of(layer) for step in history for layer in layers_of(step)}):
        yield [without_content(step, content) for step in history]
    for place, step in enumerate(history):
        for option in OPTIONS:
            if option in step.words:
                yield [*history[:place], Step(step.verb, tuple(word for word in step.words if word != option)), *history[place + 1:]]


def layers_of(step):
    return step.words[1].split(",") if step.verb == "push" else []


def without_content(step, content):
    left = [layer for layer in layers_of(step) if content_of(layer) != content]
    return Step("push", (step.words[0], ",".join(left), *step.words[2:])) if left else step


def tidy(history):
    """Drops the steps that name something that does not exist, or that no pull uses."""
    while (kept := [step for place, step in enumerate(history) if matters(step, history[:place], history)]) != history:
        history = kept
    return history


def matters(step, before, history):
    def any_step(steps, verbs, subject=None):
        return any(other.verb in verbs and (subject is None or other.words[0] == subject) for other in steps)

    pulled = {other.words[1] for other in history if other.verb == "pull"}
    pulled |= {other.words[0] for other in history if other.verb == "copy"}
    subject = step.words[0] if step.words else None
    if step.verb != "join" and step.node not in (None, FIRST_NODE) and not any_step(before, ["join"], step.node):
        return False
    match step.verb:
        case "push" | "share":
            return subject in pulled
        case "copy":
            return any_step(before, ["push"], subject) and step.words[1] in pulled
        case "pull":
            return any_step(before, ["push"], step.words[1]) or any(
                other.verb == "copy" and other.words[1] == step.words[1] for other in before)
        case "thaw" | "unflood" | "unlimit" | "resume":
            return any_step(before, [{"thaw": "freeze", "unflood": "flood", "unlimit": "limit", "resume": "pause"}[step.verb]], subject)
        case "guess":
            return any(step.words[2] in layers_of(other) for other in before)
        case "delete" | "rotate":
            return subject in map(repository_of, pulled)
        case "unshare":
            return any_step(before, ["share"])
        case verb if verb in HOLDS:
            return subject in INDEX_REQUESTS or any(subject in layers_of(other) for other in history)
        case "release":
            return any_step(before, (*HOLDS, "freeze", "limit", "pause")) if subject == "all" else any_step(before, HOLDS, subject)
        case verb if verb in (*READS, "stop", "replace"):
            return any_step(before, ["start"], subject)
        case "cancel" | "expire" | "start" | "remove" | "retained":
            return any_step(before, ["pull"], subject)
    return True
