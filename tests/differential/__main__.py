"""Sends the same requests to kube-apiserver and to Kontiki, and fails if too many of the responses differ.

Each manifest is created and shown as a table, and the first of its kind is scaled. Then single fields are changed, in dry runs of
creates, of each kind of update, and of status updates. known.yaml gives the reasons for the differences that are known.
extensions.py compares how the servers deal with other programs.
"""

import argparse
import os
import random
import sys
import tempfile
from pathlib import Path
from urllib.parse import quote

import mutations
import servers
import yaml
from extensions import ExtensionRun
from histories import History
from mutations import APPLY, JSON_PATCH, MERGE, STRATEGIC
from servers import Request
from testbed.waiting import until
from verdicts import Score, differences

HERE = Path(__file__).parent
CRD = "CustomResourceDefinition"
TABLE = "application/json;as=Table;g=meta.k8s.io;v=v1"
PATCH_TYPES = {"json": JSON_PATCH, "merge": MERGE, "strategic": STRATEGIC, "apply": APPLY}
# Stored objects of these kinds would make the servers call the addresses in them, or change the verdicts on other requests.
ONLY_DRY_RUNS = ("APIService", "WebhookConfiguration", "AdmissionPolicyBinding", "Review")


class Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
    """Leaves times and `=` as strings, as kubectl does."""


for tag in ("timestamp", "value"):
    Loader.add_constructor(f"tag:yaml.org,2002:{tag}", Loader.construct_scalar)


def read_manifests(folder):
    files = sorted(file for pattern in ("*.yaml", "*.yml", "*.json") for file in folder.rglob(pattern))
    if not files:
        sys.exit(f"{folder} contains no YAML or JSON files")
    for file in files:
        try:
            documents = list(yaml.load_all(file.read_bytes(), Loader))
        except yaml.YAMLError as error:
            print(f"skipping {file}: {' '.join(str(error).split())}", file=sys.stderr)
            continue
        for document in filter(lambda document: isinstance(document, dict), documents):
            for item in document.get("items") or [document]:
                if isinstance(item, dict) and {"apiVersion", "kind"} <= item.keys() and isinstance(item.get("metadata"), dict):
                    yield item


class Run:
    def __init__(self, reference, kontiki, options):
        self.reference, self.kontiki, self.options = reference, kontiki, options
        self.score = Score(HERE / "known.yaml", options.verbose)
        self.documents = {}
        self.scaled_kinds = set()

    def both(self, request):
        return self.reference.send(request), self.kontiki.send(request)

    def document(self, path):
        if path not in self.documents:
            self.documents[path] = self.reference.send(Request("GET", path)).body
        return self.documents[path]

    def compare(self, kind, what, request, stored_url=None):
        """Returns whether each server has accepted the request.

        Only Kontiki runs controllers. So for a dry run on a stored object, the fields in which the stored objects differ do not
        count, and neither does a difference that goes away when the request is repeated.
        """
        for _ in range(3):
            reference, kontiki = self.both(request)
            if reference is None:
                return False, False
            found = differences(reference, kontiki)
            if found and stored_url:
                stored = [it.path for it in differences(*self.both(Request("GET", stored_url))) if it.aspect in ("object", "zero")]
                found = [it for it in found if it.aspect not in ("object", "zero") or not it.path.startswith(tuple(stored))]
            if not found or not stored_url:
                break
        self.score.add(kind, what, found)
        return reference.ok, bool(kontiki and kontiki.ok)

    def sample(self, candidates, salt):
        """The choice depends only on the seed and on `salt`, so a difference can be reproduced with fewer manifests."""
        chooser = random.Random(f"{self.options.seed} {salt}")
        return [(mutation, chooser) for mutation in chooser.sample(candidates, min(len(candidates), self.options.mutations))]

    def exercise(self, manifest, namespace):
        kind, version = manifest["kind"], manifest["apiVersion"]
        group_url = quote("/api/v1" if version == "v1" else f"/apis/{version}")
        resources = {resource["name"]: resource for resource in self.document(group_url).get("resources", ())}
        plural = next((name for name, resource in resources.items() if resource["kind"] == kind and "/" not in name), None)
        if plural is None:
            print(f"skipping a {kind}: the reference does not serve it in {version}", file=sys.stderr)
            return
        patches = manifest.pop("x-patches", ())
        for field in ("namespace", "resourceVersion", "uid", "managedFields"):
            manifest["metadata"].pop(field, None)
        collection_url = f"{group_url}/{plural}"
        if resources[plural]["namespaced"]:
            self.create_namespace(namespace, manifest)
            if "involvedObject" in manifest:
                manifest["involvedObject"]["namespace"] = namespace
            collection_url = f"{group_url}/namespaces/{namespace}/{plural}"
        definitions = self.document(f"/openapi/v3{group_url}").get("components", {}).get("schemas", {})
        schema = next((it for name, it in definitions.items() if name.endswith(f".{version.split('/')[-1]}.{kind}")), {})
        candidates = [*mutations.of_values(manifest), *mutations.of_metadata(), *mutations.of_schema(manifest, schema, definitions)]
        of_status = [mutation for mutation in candidates if mutation.path[0] == "status" and len(mutation.path) > 1]
        candidates = [mutation for mutation in candidates if mutation.path[0] != "status"]

        name = str(manifest["metadata"].get("name", ""))
        if not all(self.compare(kind, f"create {name}", Request("POST", f"{collection_url}?dryRun=All", manifest))):
            print(f"skipping the mutations of {kind} {name}: it was refused", file=sys.stderr)
            return
        for mutation, _ in self.sample(candidates, f"create {kind} {name}"):
            self.compare(kind, f"create {mutation}", Request("POST", f"{collection_url}?dryRun=All", mutation.apply(manifest)))
        if not name or kind.endswith(ONLY_DRY_RUNS) or (kind == CRD and "webhook" in manifest["spec"].get("conversion", {})):
            return
        url = f"{collection_url}/{quote(name, safe=':')}"
        self.compare(kind, f"apply new {name}", Request("PATCH", f"{url}?dryRun=All&fieldManager=applier", manifest, APPLY))
        # What a server has by itself, such as a ClusterRole, stays as it is.
        if any(response.ok for response in self.both(Request("GET", url))):
            return
        if all(self.compare(kind, f"store {name}", Request("POST", collection_url, manifest))):
            self.update(manifest, url, candidates, patches)
            if f"{plural}/status" in resources:
                self.update_status(manifest, url, of_status)
            if f"{plural}/scale" in resources and kind not in self.scaled_kinds:
                self.scaled_kinds.add(kind)
                self.scale(kind, name, url)
        if kind not in (CRD, "Namespace"):
            self.both(Request("DELETE", url, {"gracePeriodSeconds": 0, "propagationPolicy": "Background"}))
            self.both(Request("PATCH", url, [{"op": "add", "path": "/metadata/finalizers", "value": []}], JSON_PATCH))

    def create_namespace(self, namespace, manifest):
        self.both(Request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}}))
        if manifest["kind"] == "Pod":
            for account in {"default", manifest.get("spec", {}).get("serviceAccountName") or "default"}:
                self.both(Request("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": account}}))

    def update(self, manifest, url, candidates, patches):
        kind, name = manifest["kind"], manifest["metadata"]["name"]
        self.compare(kind, "table", Request("GET", url, accept=TABLE), url)
        self.compare(kind, "apply unchanged", Request("PATCH", f"{url}?dryRun=All&fieldManager=applier", manifest, APPLY), url)
        for patch in patches:
            ((patch_type, body),) = patch.items()
            request = Request("PATCH", f"{url}?dryRun=All&fieldManager=applier", body, PATCH_TYPES[patch_type])
            self.compare(kind, f"{patch_type} patch {body}", request, url)
        for mutation, chooser in self.sample(candidates, f"update {kind} {name}"):
            requests = mutation.updates(manifest, url) | {"replace": Request("PUT", f"{url}?dryRun=All", mutation.apply(manifest))}
            verb = chooser.choice(sorted(requests))
            self.compare(kind, f"{verb} {mutation}", requests[verb], url)

    def update_status(self, manifest, url, candidates):
        for mutation, _ in self.sample(candidates, f"status {manifest['kind']}"):
            patch = [{"op": "replace", "path": "/status", "value": mutation.apply(manifest)["status"]}]
            self.compare(manifest["kind"], f"status {mutation}", Request("PATCH", f"{url}/status?dryRun=All", patch, JSON_PATCH), url)

    def scale(self, kind, name, url):
        scale = {"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": name}, "spec": {"replicas": 5}}
        url += "/scale"
        self.compare(kind, "scale get", Request("GET", url), url)
        for spec in ({"replicas": 5}, {"replicas": 0}, {"replicas": -1}, {"replicas": 2**31}, {"misspelled": 1}):
            body = scale | {"spec": spec}
            for verb, request in {
                "replace": Request("PUT", f"{url}?dryRun=All", body),
                "merge patch": Request("PATCH", f"{url}?dryRun=All", {"spec": spec}, MERGE),
                "apply": Request("PATCH", f"{url}?dryRun=All&fieldManager=applier", body, APPLY),
                "forced apply": Request("PATCH", f"{url}?dryRun=All&fieldManager=applier&force=true", body, APPLY),
            }.items():
                self.compare(kind, f"scale {verb} {spec}", request, url)

    def wait_for_kinds(self):
        """Waits until both servers serve the custom kinds that the reference has established."""
        url = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        for definition in self.reference.send(Request("GET", url)).body["items"]:
            spec = definition["spec"]
            for version in (version["name"] for version in spec["versions"] if version["served"]):

                def is_served(path=f"/apis/{spec['group']}/{version}", plural=spec["names"]["plural"]):
                    lists = (response.body.get("resources", ()) for response in self.both(Request("GET", path)))
                    is_listed = all(any(resource["name"] == plural for resource in resources) for resources in lists)
                    return is_listed and self.reference.send(Request("GET", f"/openapi/v3{path}")).ok

                if self.kontiki.send(Request("GET", f"{url}/{definition['metadata']['name']}")).ok:
                    until(f"{definition['metadata']['name']} is served", is_served)
        self.documents.clear()


def compare_requests(run, manifests, options):
    """Returns whether the differences are within the limits."""
    for manifest in (manifest for manifest in manifests if manifest["kind"] == CRD):
        run.exercise(manifest, None)
    run.wait_for_kinds()
    for number, manifest in enumerate(manifest for manifest in manifests if manifest["kind"] != CRD):
        run.exercise(manifest, f"case-{number}")
    for number in range(options.histories if not options.kind or CRD in options.kind else 0):
        History(run, number).play()
    return run.score.n_requests > 0 and run.score.report()


def main():
    parser = argparse.ArgumentParser(prog="scripts/checks/differential", description=__doc__)
    parser.add_argument("folder", nargs="?", type=Path, help="a folder with further manifests")
    parser.add_argument("--seed", default="0", help="chooses the mutations")
    parser.add_argument("--mutations", type=int, default=120, help="at most so many for each manifest and step")
    parser.add_argument("--histories", type=int, default=30, help="how many sequences change a definition under its objects")
    parser.add_argument("--kind", action="append", help="only manifests of this kind; repeatable")
    parser.add_argument("--extensions", action="store_true", help="only webhooks, aggregated API servers and reviews")
    parser.add_argument("--verbose", action="store_true", help="also print each known difference")
    options = parser.parse_args()
    manifests = [manifest for folder in (HERE / "seeds", options.folder) if folder for manifest in read_manifests(folder)]
    manifests = [manifest for manifest in manifests if not options.kind or manifest["kind"] in options.kind]
    if not manifests:
        parser.error("no manifest is of such a kind")
    with (
        tempfile.TemporaryDirectory() as folder,
        servers.reference(Path(os.environ["PEER_BIN"]), Path(folder, "reference")) as reference,
        servers.kontiki(Path(os.environ["KONTIKI"]), Path(folder, "kontiki")) as kontiki,
    ):
        holds = options.extensions or compare_requests(Run(reference, kontiki, options), manifests, options)
        if options.extensions or not options.kind:
            score = Score(HERE / "known.yaml", options.verbose)
            ExtensionRun(reference, kontiki, score).play(Path(folder, "certificates"))
            holds = score.report_exactly() and holds
    return 0 if holds else 1


if __name__ == "__main__":
    sys.exit(main())
