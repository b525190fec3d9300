"""What tenants get who know every digest, and what a cluster gives out while its registry is down."""

import contextlib

from .scene import MEBIBYTE, equal


def forge(scene, registry, repository, layer, content):
    """An image that lists a layer. Its repository has `content` in the layer's place, or nothing."""
    image = scene.image(repository, layer, scene.layer(), registry=registry)
    registry.content[repository].pop(layer.digest)
    registry.content[repository] |= {layer.digest: content} if content else {}
    return image


def test_tenant_with_all_digests(scene):
    """The tenant's registry even serves the right sample. containerd itself gives the layer out on the node that has it."""
    first, second, _ = scene.nodes
    secret = scene.layer(MEBIBYTE)
    scene.seed(first, scene.image("private/victim", secret, scene.layer()))
    sample_only = bytes(len(secret.blob) - 4096) + secret.blob[-4096:]
    forged = [forge(scene, scene.other_registry, "thief", secret, sample_only), forge(scene, scene.registry, "thief", secret, None)]
    for image in forged:
        scene.check_refused(second, image)
        first.containerd.pull(image)
    scene.fleet.restart(first)
    for image in forged:
        scene.check_refused(second, image)
    assert not list((second.state / "gate/layers").glob(secret.diff_id.removeprefix("sha256:")))


@contextlib.contextmanager
def cluster_settings(scene, **settings):
    def apply(change):
        for node in scene.nodes:
            node.settings["cluster"] = change(node.settings["cluster"])
        scene.fleet.restart(*scene.nodes)

    apply(lambda old: old | settings)
    try:
        yield
    finally:
        apply(lambda old: {key: value for key, value in old.items() if key not in settings})


def test_protected_repositories(scene):
    first, second, _ = scene.nodes
    with cluster_settings(scene, keyed=[f"{scene.registry.host}/keyed"], unshared=[f"{scene.registry.host}/unshared"]):
        for repository, reason in (("keyed", "keyed"), ("unshared", "policy")):
            base = scene.layer()
            scene.run(first, scene.image(repository, base, scene.layer()))
            new = scene.image(repository, base, scene.layer())
            equal(scene.run(second, new), ["download"] * 2)
            equal(second.pulled(new)[base.diff_id].get("whyNotShared"), reason)
            assert scene.registry.sent[base.digest] >= 2 * len(base.blob)


def test_outage(scene):
    first, second, _ = scene.nodes
    public, private, deleted = (scene.image(name, scene.layer(MEBIBYTE), scene.layer()) for name in ("open", "private/closed", "old"))
    for image in (private, deleted):
        scene.run(first, image)
    scene.seed(first, public)
    scene.registry.delete(deleted)
    scene.check_refused(second, scene.by_digest(deleted))
    with scene.registry.down():
        scene.check_refused(second, public)
        scene.check_refused(second, scene.by_digest(private))
        equal(scene.run(second, scene.by_digest(public)), ["lazy"] * 2)
    equal(second.metric('chunkd_outage_answers_total{kind="tag"'), 0)
    # That closes their circuit breakers.
    scene.fleet.restart(*scene.nodes)


def test_tags_in_an_outage(scene):
    """The indexer is down too, and no mirror has the config."""
    first, second, third = scene.nodes
    with cluster_settings(scene, tagFallback="1h"):
        scene.indexer.stop()
        image, moved = scene.image("tagged", scene.layer(MEBIBYTE), scene.layer()), scene.image("moved", scene.layer())
        scene.run(first, moved)
        scene.run(third, scene.registry.push(f"moved:{moved.tag}", [scene.layer()]))
        first.text("prefetch", image.reference)
        scene.fleet.restart(first)
        with scene.registry.down():
            equal(scene.run(second, image), ["peers"] * 2)
            scene.check_refused(second, moved)
        events = second.request("/v1/events")["events"]
        assert any(event["kind"] == "tagFallback" and event["subject"] == image.reference for event in events), events
        scene.indexer.start()
