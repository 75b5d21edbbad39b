"""Compares what the two servers send to admission and conversion webhooks, and which answers and certificates they accept."""

import base64
import contextlib
import itertools
import json

import yaml
from extension_server import CA, SERVER, Reply, encoded, issue, serving
from mutations import MERGE
from servers import Request, Response
from testbed.waiting import until

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
ADD_KEY = b'[{"op": "add", "path": "/data/added", "value": "by a webhook, in a patch that needs two lines of base64"}]'


def review_of(request, **response):
    return {"apiVersion": request["apiVersion"], "kind": request["kind"], "response": {"uid": request["request"]["uid"], **response}}


def answering(**response):
    return lambda request: Reply(review_of(request, **response))


def patching(patch, **response):
    return answering(**{"allowed": True, "patchType": "JSONPatch", "patch": encoded(patch), **response})


def allowing(transform=lambda review: review, **reply):
    """Allows the request, in a reply that `transform` has changed."""
    return lambda request: Reply(transform(review_of(request, allowed=True)), **reply)


def busy_at_first(code):
    calls = itertools.count()
    busy = Reply(code=code, headers={"Retry-After": "0"})
    return lambda request: allowing()(request) if next(calls) % 2 else busy


def admission_answers():
    return {
        "allowed": answering(allowed=True),
        "denied": answering(allowed=False),
        "no verdict": answering(),
        "verdict as text": answering(allowed="true"),
        "nulls": answering(allowed=True, status=None, patch=None, patchType=None, warnings=None, auditAnnotations=None),
        "unknown field": answering(allowed=True, result={"status": "Success"}),
        "capitalized field": answering(Allowed=True),
        "wrong uid": answering(allowed=True, uid="other"),
        "no uid": answering(allowed=True, uid=None),
        "denied with a status": answering(allowed=False, status={"code": 422, "reason": "Invalid", "message": "no"}),
        "denied with code 200": answering(allowed=False, status={"code": 200, "status": "Success"}),
        "denied with a code as text": answering(allowed=False, status={"code": "403"}),
        "denied with warnings": answering(allowed=False, warnings=["careful"]),
        "denied with a patch": patching(ADD_KEY, allowed=False),
        "denied with a patch type": answering(allowed=False, patchType="JSONPatch"),
        "allowed with a failure": answering(allowed=True, status={"code": 500, "status": "Failure"}),
        "warnings": answering(allowed=True, warnings=["one", "", None, "one", 'two "quoted"']),
        "warnings as text": answering(allowed=True, warnings="careful"),
        "annotation as a number": answering(allowed=True, auditAnnotations={"a": 1}),
        "patch": patching(ADD_KEY),
        "patch null": patching(b"null"),
        "patch without operations": patching(b"[]"),
        "patch of no bytes": patching(b""),
        "patch that is an object": patching(b"{}"),
        "patch of numbers": patching(b"[1]"),
        "patch that is no JSON": patching(b"["),
        "patch that does not apply": patching(b'[{"op": "remove", "path": "/data/missing"}]'),
        "patch that replaces a missing key": patching(b'[{"op": "replace", "path": "/data/missing", "value": "x"}]'),
        "patch with an unknown field": patching(b'[{"op": "add", "path": "/colour", "value": "x"}]'),
        "patch with a wrong type": patching(b'[{"op": "add", "path": "/data/b", "value": 1}]'),
        "patch with a null value": patching(b'[{"op": "add", "path": "/metadata/annotations", "value": null}]'),
        "patch of the name": patching(b'[{"op": "replace", "path": "/metadata/name", "value": "other"}]'),
        "patch of the namespace": patching(b'[{"op": "add", "path": "/metadata/namespace", "value": "kube-system"}]'),
        "patch of the creation time": patching(b'[{"op": "add", "path": "/metadata/creationTimestamp", "value": null}]'),
        "patch in wrapped base64": answering(allowed=True, patchType="JSONPatch", patch=base64.encodebytes(ADD_KEY).decode()),
        "patch as a list of bytes": answering(allowed=True, patchType="JSONPatch", patch=list(ADD_KEY)),
        "patch without base64": answering(allowed=True, patchType="JSONPatch", patch=ADD_KEY.decode()),
        "patch without padding": answering(allowed=True, patchType="JSONPatch", patch="W10"),
        "patch without a type": patching(ADD_KEY, patchType=None),
        "patch of another type": patching(ADD_KEY, patchType="MergePatch"),
        "empty patch of another type": patching(b"[]", patchType="MergePatch"),
        "no type of review": allowing(lambda review: {"response": review["response"]}),
        "no response": allowing(lambda review: review | {"response": None}),
        "byte order mark": allowing(lambda review: json.dumps(review).encode("utf-8-sig")),
        "YAML": allowing(lambda review: yaml.safe_dump(review).encode()),
        "empty body": allowing(lambda _: b""),
        "text/plain": allowing(headers={"Content-Type": "text/plain; charset=utf-8"}),
        "no content type": allowing(headers={}),
        **{f"code {code}": allowing(code=code) for code in (201, 206, 207, 400, 500)},
        **{f"code {code} with Retry-After": busy_at_first(code) for code in (429, 503)},
    }


def hook(client_config, label, policy="Fail", version="v1"):
    return {
        "name": f"{label}.example.com",
        "clientConfig": client_config,
        "objectSelector": {"matchLabels": {"hook": label}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["configmaps"]}],
        "admissionReviewVersions": [version],
        "failurePolicy": policy,
        "sideEffects": "None",
    }


def config_map(label):
    return {"metadata": {"name": "reviewed", "labels": {"hook": label}}, "data": {"a": "1"}}


def dry_run(label):
    return Request("POST", f"{CONFIG_MAPS}?dryRun=All", config_map(label))


class Webhooks:
    def __init__(self, run, folder, server, root):
        self.run = run
        self.folder = folder
        self.server = server
        self.root = root

    def add(self, answer):
        return self.server.add(answer, self.root.pem)

    @contextlib.contextmanager
    def configured(self, phase, hooks):
        """Registers webhooks of the phase `Mutating` or `Validating`, and waits until both servers call them."""
        url = f"/apis/admissionregistration.k8s.io/v1/{phase.lower()}webhookconfigurations"
        probe = hook(self.add(answering(allowed=False)), "probe")
        self.run.create(url, {"metadata": {"name": "compared"}, "webhooks": [probe, *hooks]})
        until("the webhooks are called", lambda: not any(response.ok for response in self.run.both(dry_run("probe"))))
        yield
        self.run.both(Request("DELETE", f"{url}/compared"))
        until("the webhooks are removed", lambda: all(response.ok for response in self.run.both(dry_run("probe"))))

    def compare_hooks(self, kind, phase, hooks_by_case):
        hooks = [hook(config, f"case-{index}", *options) for index, (config, *options) in enumerate(hooks_by_case.values())]
        with self.configured(phase, hooks):
            for index, case in enumerate(hooks_by_case):
                self.run.compare(kind, case, dry_run(f"case-{index}"))

    def compare_admission(self):
        configs = {case: self.add(answer) for case, answer in admission_answers().items()}
        for code in (302, 307, 308):
            redirect = Reply(code=code, headers={"Location": configs["allowed"]["url"]})
            configs[f"redirect {code}"] = self.add(lambda _, redirect=redirect: redirect)
        cases = itertools.product(configs, ("Fail", "Ignore"), ("v1", "v1beta1"))
        hooks = {f"{case} ({policy}, {version})": (configs[case], policy, version) for case, policy, version in cases}
        for phase in ("Mutating", "Validating"):
            self.compare_hooks(f"{phase}Webhook", phase, hooks)

    def compare_reviews(self):
        """Compares the reviews that a webhook receives during an object's life."""
        received = []

        def record(request):
            # The two administrators are different users.
            received.append(request["request"] | {"userInfo": None})
            return allowing()(request)

        url = f"{CONFIG_MAPS}/reviewed"
        with self.configured("Validating", [hook(self.add(record), "recorded")]):
            for request in (
                Request("POST", f"{CONFIG_MAPS}?fieldManager=applier&fieldValidation=Strict", config_map("recorded")),
                Request("PUT", f"{url}?dryRun=All", config_map("recorded") | {"data": {"a": "2"}}),
                Request("PATCH", url, {"data": {"b": "3"}}, MERGE),
                Request("DELETE", url, {"propagationPolicy": "Background"}),
            ):
                received.clear()
                self.run.both(request)
                for review, part in itertools.product(received, ("object", "oldObject")):
                    for name in ("resourceVersion", "managedFields"):
                        (review[part] or {}).get("metadata", {}).pop(name, None)
                self.run.judge("AdmissionReview", request.method, *(Response(200, review, frozenset()) for review in received))

    def certificate_cases(self):
        """The chain that a server presents and the bundle that the webhook has, by case."""

        def new(extensions, issuer=None, **options):
            return issue(self.folder, extensions, issuer, **options)

        def under(root, extensions=SERVER, **options):
            return [new(extensions, root, **options)], root.pem

        def in_bundle(certificate):
            return [certificate], certificate.pem

        def through_intermediate(root):
            intermediate = new(CA, root)
            return [new(SERVER, intermediate), intermediate], root.pem

        root = self.root
        leaf = new(SERVER, root)
        chain, _ = through_intermediate(root)
        misnamed = ["subjectAltName=DNS:other.test"]
        for_clients = [SERVER[0], "extendedKeyUsage=clientAuth"]
        broken = b"-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n"
        return {
            "signed by the root": under(root),
            "signed by another root": ([leaf], new(CA).pem),
            "in the bundle": in_bundle(leaf),
            "sibling in the bundle": ([leaf], new(SERVER, root).pem),
            "self-signed": in_bundle(new(SERVER)),
            "self-signed CA": in_bundle(new(SERVER + CA)),
            "marked as a CA": under(root, SERVER + CA),
            "for any purpose": under(root, [SERVER[0], "extendedKeyUsage=anyExtendedKeyUsage"]),
            "for no stated purpose": under(root, SERVER[:1]),
            "for clients": under(root, for_clients),
            "for clients, in the bundle": in_bundle(new(for_clients + list(CA))),
            "for another name": under(root, misnamed),
            "for another name, in the bundle": in_bundle(new(misnamed, root)),
            "expired": under(root, days=-1),
            "expired, in the bundle": in_bundle(new(SERVER, root, days=-1)),
            "unknown critical extension": under(root, [*SERVER, "1.2.3.4=critical,ASN1:NULL"]),
            "signed with SHA-1": under(new(CA, key_type=["rsa:2048"]), SERVER + CA, digest="sha1"),
            "root has expired": under(new(CA, days=-1)),
            "root is no CA": under(new(["basicConstraints=CA:FALSE"])),
            "root may not sign": under(new([*CA, "keyUsage=digitalSignature"])),
            "root is for clients": under(new([*CA, "extendedKeyUsage=clientAuth"])),
            "root is for other addresses": under(new([*CA, "nameConstraints=permitted;IP:192.0.2.0/255.255.255.0"]), SERVER + CA),
            "intermediate": through_intermediate(root),
            "intermediate in the bundle": (chain[:1], chain[1].pem),
            "intermediate is missing": (chain[:1], root.pem),
            "intermediate is not allowed": through_intermediate(new(["basicConstraints=critical,CA:TRUE,pathlen:0"])),
            "bundle with CRLF": ([leaf], root.pem.replace(b"\n", b"\r\n")),
            "bundle with a broken block and a key": ([leaf], broken + leaf.key.read_bytes() + root.pem),
            "bundle without a certificate": ([leaf], b"\n"),
            "key RSA 2048": under(root, key_type=["rsa:2048"]),
            "key RSA 1024": under(root, key_type=["rsa:1024"]),
            "key Ed25519": under(root, key_type=["ed25519"]),
            "key P-384": under(root, key_type=["ec", "-pkeyopt", "ec_paramgen_curve:P-384"]),
            "key P-521": under(root, key_type=["ec", "-pkeyopt", "ec_paramgen_curve:P-521"]),
        }

    def compare_certificates(self):
        with contextlib.ExitStack() as stack:
            cases = self.certificate_cases().items()
            hooks = {case: (stack.enter_context(serving(*chain)).add(allowing(), bundle),) for case, (chain, bundle) in cases}
            self.compare_hooks("Certificate", "Validating", hooks)

    def compare_conversion(self):
        cases = list(itertools.product(conversion_answers().items(), ("v1", "v1beta1")))
        for index, ((_, answer), version) in enumerate(cases):
            self.run.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition(index, self.add(answer), version))
        for index, ((case, _), version) in enumerate(cases):
            url = f"/apis/converted.example.com/v2/things{index}"
            until(f"{url} is served", lambda url=url: all(response.ok for response in self.run.both(Request("GET", url))))
            thing = {"apiVersion": "converted.example.com/v2", "kind": f"Thing{index}", "metadata": {"name": "a"}, "spec": {"size": 1}}
            self.run.compare("ConversionWebhook", f"{case} ({version})", Request("POST", url, thing))


def converting(metadata=(), fields=(), transform=lambda review: review, **response):
    """Converts objects, and then replaces these parts of their metadata, of themselves, and of the response."""

    def answer(request):
        version = {"apiVersion": request["request"]["desiredAPIVersion"]}
        objects = [it | version | {"metadata": it["metadata"] | dict(metadata)} | dict(fields) for it in request["request"]["objects"]]
        return Reply(transform(review_of(request, **{"result": {"status": "Success"}, "convertedObjects": objects, **response})))

    return answer


def conversion_answers():
    return {
        "converted": converting(),
        "wrong uid": converting(uid="other"),
        "failure": converting(result={"status": "Failure", "message": "no"}),
        "no result": converting(result=None),
        "no objects": converting(convertedObjects=None),
        "no type of review": converting(transform=lambda review: {"response": review["response"]}),
        "byte order mark": converting(transform=lambda review: json.dumps(review).encode("utf-8-sig")),
        "zero values": converting({"namespace": "", "labels": None, "annotations": None, "deletionTimestamp": None}),
        "new label and annotation": converting({"labels": {"a": "b"}, "annotations": {"c": "d"}}),
        "invalid label": converting({"labels": {"a": "not a value"}}),
        "label as a number": converting({"labels": {"a": 1}}),
        "invalid annotation": converting({"annotations": {"not a key": ""}}),
        "new finalizer": converting({"finalizers": ["example.com/a"]}),
        "other name": converting({"name": "b"}),
        "other kind": converting(fields={"kind": "Other"}),
        "other version": converting(fields={"apiVersion": "converted.example.com/v3"}),
        "unknown field": converting(fields={"spec": {"size": 2, "colour": "red"}}),
    }


def definition(index, client_config, review_version):
    spec = {"type": "object", "properties": {"size": {"type": "integer"}}}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    webhook = {"clientConfig": client_config, "conversionReviewVersions": [review_version]}
    return {
        "metadata": {"name": f"things{index}.converted.example.com"},
        "spec": {
            "group": "converted.example.com",
            "scope": "Cluster",
            "names": {"plural": f"things{index}", "kind": f"Thing{index}"},
            "versions": [{"name": name, "served": True, "storage": name == "v1", "schema": schema} for name in ("v1", "v2")],
            "conversion": {"strategy": "Webhook", "webhook": webhook},
        },
    }
