"""Behavior that people have reported of the Hub, and of the proxies in front of it."""

from .support import TOKEN, WEIGHTS, Testbed, expect_at_most, expect_equal, expect_files, expect_refusal


def test_urls_bound_to_a_range(bed: Testbed) -> None:
    """a file takes one resolve call, which has no Range"""
    files = bed.model(33)
    bed.publish(files)
    bed.hub.options.bound = True
    expect_files(bed.node.mount(bed.reference), files)
    calls = [entry for entry in bed.requests(kind="resolve") if WEIGHTS in entry["path"]]
    expect_at_most(len(calls), 2)
    expect_equal(bed.requests(status=403), [])


def test_mirror_that_serves_files(bed: Testbed) -> None:
    """a node that needs all of a file asks for large ranges"""
    files = bed.model(160)
    bed.publish(files)
    bed.hub.options.redirect = False
    expect_files(bed.node.mount(bed.reference), files)
    ranges = [entry for entry in bed.requests(file=WEIGHTS) if entry["range"]]
    expect_at_most(len(ranges), 14)
    expect_at_most(sum(entry["bytes"] for entry in ranges), 1.05 * len(files[WEIGHTS]))


def test_short_listing(bed: Testbed) -> None:
    """a listing that has lost its later pages is refused"""
    bed.publish(bed.model())
    bed.hub.options.page_size, bed.hub.options.drops_link = 2, True
    expect_refusal(bed.node, f"cut short.*{WEIGHTS}.*mirror", bed.reference)


def test_expired_token(bed: Testbed) -> None:
    """the error has the Hub's reason"""
    bed.publish(bed.model())
    bed.hub.options.expired = True
    expect_refusal(bed.node, "rejected.*is expired", bed.reference, HF_TOKEN=TOKEN)


def test_list_of_patterns(bed: Testbed) -> None:
    """one flag takes a list"""
    files = bed.model()
    bed.publish(files | {"a.bin": b"1", "onnx/b": b"2"})
    expect_files(bed.node.mount(bed.reference, "--exclude", "*.bin, onnx/"), files)
