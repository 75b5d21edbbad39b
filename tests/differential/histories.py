"""Random sequences in which a definition changes under an object that is written in both of its versions."""

import random

from mutations import APPLY, MERGE
from servers import Request
from testbed.waiting import until
from verdicts import differences

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
GROUP = "histories.example.com"
VERSIONS = ("v1", "v2")
STEPS = 40

INTEGER, STRING = {"type": "integer"}, {"type": "string"}
SLOT = {"type": "object", "required": ["id"], "properties": {"id": INTEGER, "load": INTEGER}}
SLOTS = {"type": "array", "maxItems": 5, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"], "items": SLOT}
LIMITS = {"type": "object", "properties": {"cash": INTEGER, "cards": INTEGER}}
# The schemas that each field of the spec can have. `None` removes the field.
SCHEMAS = {
    "colour": [STRING, STRING | {"enum": ["red"]}, STRING | {"nullable": True}, STRING | {"default": "red"}, None],
    "size": [INTEGER, INTEGER | {"maximum": 1}, INTEGER | {"default": 1}, INTEGER | {"default": 2}],
    "slots": [SLOTS, SLOTS | {"maxItems": 1}, SLOTS | {"x-kubernetes-validations": [{"rule": "self.all(it, it.id < 2)"}]}],
    "limits": [LIMITS, LIMITS | {"nullable": True}, LIMITS | {"required": ["cards"]}, LIMITS | {"x-kubernetes-map-type": "atomic"}],
}
VALUES = {
    "colour": ["red", "blue", None],
    "size": [1, 2, None],
    "slots": [[{"id": 1}], [{"id": 1}, {"id": 2}], [{"id": 2}, {"id": 1}], [{"id": 1, "load": 5}]],
    "limits": [{"cash": 1}, {"cash": 2, "cards": 1}, None],
}


class History:
    def __init__(self, run, number):
        self.run, self.kind, self.plural = run, f"History{number}", f"history{number}s"
        self.random = random.Random(f"{run.options.seed} history {number}")
        self.fields = {version: {name: schemas[0] for name, schemas in SCHEMAS.items()} for version in VERSIONS}
        self.stored, self.generation = "v1", 0

    def collection(self, version):
        return f"/apis/{GROUP}/{version}/{self.plural}"

    def manifest(self, version, name):
        return {"apiVersion": f"{GROUP}/{version}", "kind": self.kind, "metadata": {"name": name}}

    def define(self):
        """Stores the definition, and waits until both servers validate by it."""
        self.generation += 1
        versions = []
        for version, fields in self.fields.items():
            spec = {"type": "object", "properties": {"name": STRING} | {name: schema for name, schema in fields.items() if schema}}
            schema = {"type": "object", "properties": {"spec": spec, "probe": INTEGER | {"enum": [self.generation]}}}
            versions.append({"name": version, "served": True, "storage": version == self.stored, "schema": {"openAPIV3Schema": schema}})
        name, names = f"{self.plural}.{GROUP}", {"plural": self.plural, "kind": self.kind}
        definition = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name}}
        definition["spec"] = {"group": GROUP, "scope": "Cluster", "names": names, "versions": versions}
        for response in self.run.both(Request("PATCH", f"{DEFINITIONS}/{name}?fieldManager=applier", definition, APPLY)):
            assert response.ok, response.body
        probe = self.manifest("v1", "probe") | {"probe": self.generation}
        request = Request("PATCH", f"{self.collection('v1')}/probe?dryRun=All&fieldManager=applier", probe, APPLY)
        until(f"{name} takes effect", lambda: all(response.ok for response in self.run.both(request)))

    def redefine(self):
        name = self.random.choice([*SCHEMAS, "the storage version"])
        versions = self.random.sample(VERSIONS, self.random.randint(1, 2))
        if name in SCHEMAS:
            schema = self.random.choice(SCHEMAS[name])
            for version in versions:
                self.fields[version][name] = schema
        else:
            self.stored = versions[0]
        self.define()

    def request(self, name, exists):
        version = self.random.choice(VERSIONS)
        url = f"{self.collection(version)}/{name}"
        spec = {"name": name} | {field: self.random.choice(values) for field, values in VALUES.items() if self.random.random() < 0.4}
        manifest = self.manifest(version, name) | {"spec": spec}
        requests = {"apply": Request("PATCH", f"{url}?fieldManager=applier", manifest, APPLY)}
        if exists:
            requests["forced apply"] = Request("PATCH", f"{url}?fieldManager=applier&force=true", manifest, APPLY)
            requests |= {"merge": Request("PATCH", url, {"spec": spec}, MERGE), "get": Request("GET", url)}
        verb = self.random.choice(sorted(requests))
        return f"{verb} in {version}, stored in {self.stored}", requests[verb]

    def play(self):
        self.define()
        name, exists = "first", False
        for step in range(STEPS):
            if exists and self.random.random() < 0.3:
                self.redefine()
            what, request = self.request(name, exists)
            reference, kontiki = self.run.both(request)
            found = differences(reference, kontiki)
            self.run.score.add(self.kind, f"step {step}: {what}: {request.body and request.body['spec']}", found)
            exists |= reference.ok
            # The stored objects may differ now, which would show in every later step.
            if any(difference.aspect != "warning" for difference in found):
                name, exists = f"after-{step}", False
