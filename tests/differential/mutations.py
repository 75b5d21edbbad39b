"""Changes one field of a manifest at a time, and turns such a change into each kind of write."""

import copy
from dataclasses import dataclass

from servers import Request

REMOVE = object()
MERGE, STRATEGIC = "application/merge-patch+json", "application/strategic-merge-patch+json"
JSON_PATCH, APPLY = "application/json-patch+json", "application/apply-patch+yaml"

OWNER = {"apiVersion": "v1", "kind": "Node", "name": "owner", "uid": "5a1d"}
# Every kind has metadata, but upstream validates it with code of each kind.
METADATA = (
    ("annotations", {"no spaces": ""}), ("creationTimestamp", "2020-02-02T02:02:02Z"), ("creationTimestamp", "noon"),
    ("deletionGracePeriodSeconds", 5), ("deletionTimestamp", "2020-02-02T02:02:02Z"), ("finalizers", ["no spaces"]),
    ("finalizers", ["unqualified"]), ("finalizers", ["example.org/keep"]), ("generateName", "No Prefix"), ("generation", -3),
    ("generation", 8), ("labels", {"a": "no spaces"}), ("managedFields", [{}]), ("ownerReferences", [{}]),
    ("ownerReferences", [OWNER, OWNER]), ("selfLink", "/link"), ("uid", "5a1d"), ("misspelled", 1),
)  # fmt: skip


@dataclass(frozen=True)
class Mutation:
    path: tuple
    value: object

    def __str__(self):
        return f"{'.'.join(map(str, self.path))} = {'(removed)' if self.value is REMOVE else repr(self.value)[:80]}"

    def apply(self, manifest):
        result = parent = copy.deepcopy(manifest)
        for step in self.path[:-1]:
            parent = parent[step]
        if self.value is REMOVE:
            del parent[self.path[-1]]
        else:
            parent[self.path[-1]] = self.value
        return result

    def json_patch(self):
        pointer = "".join("/" + str(step).replace("~", "~0").replace("/", "~1") for step in self.path)
        return [{"op": "remove", "path": pointer} if self.value is REMOVE else {"op": "replace", "path": pointer, "value": self.value}]

    def merge_patch(self, manifest):
        """A merge patch cannot reach into a list, so it contains the outermost list on the path as a whole."""
        depth = next((depth for depth, step in enumerate(self.path) if isinstance(step, int)), len(self.path))
        patch = self.apply(manifest)
        for step in self.path[:depth]:
            patch = patch.get(step)
        for step in reversed(self.path[:depth]):
            patch = {step: patch}
        return patch

    def updates(self, manifest, url):
        """The same change as each kind of dry-run update, except for the PUT, which needs each server's own revision."""
        url += "?dryRun=All"
        return {
            "JSON patch": Request("PATCH", url, self.json_patch(), JSON_PATCH),
            "merge patch": Request("PATCH", url, self.merge_patch(manifest), MERGE),
            "strategic patch": Request("PATCH", url, self.merge_patch(manifest), STRATEGIC),
            "apply": Request("PATCH", f"{url}&fieldManager=applier&force=true", self.apply(manifest), APPLY),
        }


def replacements(value):
    yield from (REMOVE, None)
    match value:
        case bool():
            yield from (not value, "true")
        case int() | float():
            yield from (0, -2, value * 2 + 1, 70_000, 2**31, 0.5, str(value))
        case str():
            yield from ("", value + "-2", value.upper(), "not valid?", "z" * 260, False)
        case [first, *_]:
            yield from ([], [*value, first], first)
        case dict():
            yield from ({}, value | {"misspelled": "x"}, [])


def of_values(value, path=()):
    """Replaces or removes each field that the manifest has."""
    children = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for step, child in children:
        if (*path, step) not in (("apiVersion",), ("kind",), ("metadata", "namespace")):
            yield from (Mutation((*path, step), other) for other in replacements(child) if other != child)
            yield from of_values(child, (*path, step))


def of_metadata():
    return (Mutation(("metadata", field), value) for field, value in METADATA)


def of_schema(value, schema, definitions, path=()):
    """Adds each field that the OpenAPI schema declares and the manifest lacks: with its zero value, and with another."""

    def resolve(schema):
        reference = schema.get("$ref") or next(iter(schema.get("allOf", ())), {}).get("$ref")
        return definitions[reference.split("/")[-1]] if reference else schema

    def examples(schema):
        schema = resolve(schema)
        if schema.get("type") == "array":
            return [], [examples(schema.get("items", {}))[-1]]
        return {"object": ({},), "boolean": (False, True), "string": ("", "other")}.get(schema.get("type"), (0, 3))

    schema = resolve(schema)
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from of_schema(item, schema.get("items", {}), definitions, (*path, index))
    elif isinstance(value, dict):
        for name, field in schema.get("properties", {}).items():
            if (*path, name) == ("metadata",):
                continue
            if name in value:
                yield from of_schema(value[name], field, definitions, (*path, name))
            elif (*path, name) != ("status",):
                yield from (Mutation((*path, name), example) for example in examples(field))
