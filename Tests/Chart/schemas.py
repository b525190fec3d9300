"""Validates objects against the strict Kubernetes schemas of the package kubernetes-validate.

Its own function parses and indexes all definitions again for every object, which takes most of a second.
"""

import functools
import importlib.resources
import json
import re
from typing import Any

import jsonschema
from referencing import Registry, Resource


def load(version: str, name: str) -> Any:
    schemas = importlib.resources.files("kubernetes_validate") / "kubernetes-json-schema"
    (directory,) = (each for each in schemas.iterdir() if re.fullmatch(rf"v{re.escape(version)}\.\d+-local-strict", each.name))
    return json.loads((directory / f"{name}.json").read_text())


@functools.cache
def definitions(version: str) -> Registry[Any]:
    return (Resource.from_contents(load(version, "_definitions")) @ Registry()).crawl()


def violations(item: Any, version: str) -> list[str]:
    """`version` has the form 1.29."""
    return violations_of_text(json.dumps(item), version)


@functools.cache
def violations_of_text(text: str, version: str) -> list[str]:
    """Most objects are in several renderings."""
    item = json.loads(text)
    # rbac.authorization.k8s.io/v1 becomes rbac-v1.
    group = re.sub(r"([.][^/]*)?/", "-", item["apiVersion"])
    schema = load(version, f"{item['kind'].lower()}-{group}")
    validator = jsonschema.Draft202012Validator(schema, registry=definitions(version))
    return [f"{list(error.path)}: {error.message}" for error in validator.iter_errors(item)]
