"""Checks upgrades of the chart from each release in releases/. scripts/check-chart runs it with Helm on PATH."""

import pathlib
import shutil
import tempfile

from helm import CHART, HERE, APIServer, api_server, expect, render

CA = {"ca.crt": "Y2VydGlmaWNhdGU=", "ca.key": "a2V5"}
# What a user may add with --set. Together they use every value that an earlier release lacks.
ADDITIONS = [
    "hostNetwork=false",
    "mirrorOnly=true",
    "containerd.register=true,preheat.images[0].image=registry.example/a,preheat.images[0].nodeSelector.pool=gpu",
    "containerd.defaultSnapshotter=true,indexer.enabled=true,certificates.mode=issuer",
]


def set_secret(owner: str | None) -> None:
    """Makes the API server hold the Secret chunkd-ca. `owner` is the Helm release that created it, if any."""
    annotations = {"meta.helm.sh/release-name": owner} if owner else {}
    APIServer.secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "chunkd-ca", "annotations": annotations}, "data": CA}


def check_reused_values(server: str, defaults: pathlib.Path) -> None:
    """--reuse-values replaces the chart's defaults with the earlier ones. Values that were added since must still apply."""
    set_secret("chunkd")
    with tempfile.TemporaryDirectory() as directory:
        chart = pathlib.Path(shutil.copytree(CHART, f"{directory}/chunkd"))
        shutil.copy(defaults, chart / "values.yaml")
        for addition in ADDITIONS:
            reused = render(server, chart, "--set", addition)
            merged = render(server, CHART, "--values", str(defaults), "--set", addition)
            different = [key for key in reused.keys() | merged.keys() if reused.get(key) != merged.get(key)]
            expect(not different, f"--reuse-values from {defaults.stem} with {addition} lacks defaults in {different}")


def check_generated_ca(server: str) -> None:
    secret, issuer = ("Secret", "chunkd-ca"), ("Deployment", "chunkd-issuer")
    set_secret("chunkd")
    objects = render(server, CHART)
    expect(objects.get(secret, {}).get("data") == CA, "an upgrade with default values loses the generated CA")
    expect(objects == render(server, CHART, "--set", "certificates.mode=generated"), "nodes do not use the CA that was kept")
    expect(issuer in render(server, CHART, "--set", "certificates.mode=issuer"), "certificates.mode=issuer is ignored")
    set_secret(None)
    objects = render(server, CHART)
    expect(issuer in objects and secret not in objects, "the chart adopts a Secret that it did not create")
    APIServer.secret = None
    expect(render(server, CHART) == objects, "a release without a generated CA does not use the issuer")


def main() -> None:
    releases = sorted((HERE / "releases").glob("*.yaml"))
    expect(len(releases) >= 2, "the values of the earlier releases are missing")
    with api_server() as server:
        for defaults in releases:
            check_reused_values(server, defaults)
        check_generated_ca(server)


if __name__ == "__main__":
    main()
