"""Compares the verdicts of access reviews and token reviews."""

import itertools

from servers import Request, Response
from testbed.waiting import until

RBAC = "/apis/rbac.authorization.k8s.io/v1"
ACCOUNTS = "/api/v1/namespaces/default/serviceaccounts"
RULES = [
    {"apiGroups": ["example.com"], "resources": ["widgets", "widgets/status", "gadgets", "*/scale", "tools/*", "a/b/c"], "verbs": ["update"]},
    {"apiGroups": ["*"], "resources": ["named"], "resourceNames": ["one"], "verbs": ["*"]},
    {"nonResourceURLs": ["/exact", "/prefix/*"], "verbs": ["get"]},
]
RESOURCES = ("widgets", "widgets/status", "Widgets", "gadgets", "gadgets/status", "gadgets/scale", "*", "*/scale", "tools", "tools/*", "a", "a/b", "")
SUBRESOURCES = ("", "status", "scale", "*", "c", "b/c")
NODE_SELECTORS = (
    None,
    {"rawSelector": "spec.nodeName=n1"},
    {"rawSelector": "spec.nodeName=n2"},
    {"rawSelector": "spec.nodeName!=n1"},
    {"requirements": [{"key": "spec.nodeName", "operator": "In", "values": ["n1"]}]},
    {"requirements": [{"key": "spec.nodeName", "operator": "In", "values": ["n1", "n2"]}]},
)


def access_review(spec):
    return Request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})


def question(**attributes):
    return {"user": "operator", "resourceAttributes": {"verb": "update", "group": "example.com"} | attributes}


def access_questions():
    for resource, subresource in itertools.product(RESOURCES, SUBRESOURCES):
        yield question(resource=resource, subresource=subresource)
    for verb, group, name in itertools.product(("update", "UPDATE", "*", ""), ("example.com", "*", ""), ("", "one", "*")):
        for resource in ("widgets", "named"):
            yield question(verb=verb, group=group, resource=resource, name=name)
    for verb, path in itertools.product(("get", "GET"), ("/exact", "/exact/", "/prefix", "/prefix/", "/prefix/a/b", "*", "")):
        yield {"user": "operator", "nonResourceAttributes": {"verb": verb, "path": path}}
    for selector in NODE_SELECTORS:
        pods = question(verb="list", group="", resource="pods", fieldSelector=selector)
        yield pods | {"user": "system:node:n1", "groups": ["system:nodes"]}
    for groups in ([], ["system:masters"], ["system:authenticated"]):
        yield {"user": "other", "groups": groups, "nonResourceAttributes": {"verb": "get", "path": "/api"}}


def only(response, extract):
    """Reduces a review to the parts that do not depend on a server's wording or keys."""
    return Response(response.code, extract(response.body["status"]), response.warnings) if response.ok else response


def compare_access(run):
    run.create(f"{RBAC}/clusterroles", {"metadata": {"name": "operator"}, "rules": RULES})
    binding = {"subjects": [{"kind": "User", "name": "operator"}], "roleRef": {"kind": "ClusterRole", "name": "operator"}}
    run.create(f"{RBAC}/clusterrolebindings", {"metadata": {"name": "operator"}} | binding)
    allowed = access_review(question(resource="widgets"))
    until("the binding applies", lambda: all(response.body["status"]["allowed"] for response in run.both(allowed)))
    for spec in access_questions():
        verdicts = (only(response, lambda status: {"allowed": status["allowed"]}) for response in run.both(access_review(spec)))
        run.judge("SubjectAccessReview", str(spec), *verdicts)


def identity(status):
    user = status.get("user", {})
    return {
        "authenticated": status.get("authenticated", False),
        "username": user.get("username"),
        "groups": user.get("groups"),
        "extra": sorted(user.get("extra", ())),
        "audiences": status.get("audiences"),
    }


def compare_tokens(run):
    run.create(ACCOUNTS, {"metadata": {"name": "reviewed"}})
    issued = run.both(Request("POST", f"{ACCOUNTS}/reviewed/token", {"spec": {"audiences": ["vault", "mesh"]}}))
    tokens = [response.body["status"]["token"] for response in issued]
    forms = ("{}", "{}\n", "{}\r\n", "{} ", "{} more", "Bearer {}", "{}x", "unknown", "")
    for form, audiences in itertools.product(forms, (["vault"], ["other", "mesh"], ["other"], [])):
        verdicts = []
        for client, token in zip((run.reference, run.kontiki), tokens, strict=True):
            review = {"spec": {"token": form.format(token), "audiences": audiences}}
            verdicts.append(only(client.send(Request("POST", "/apis/authentication.k8s.io/v1/tokenreviews", review)), identity))
        run.judge("TokenReview", f"{form!r} for {audiences}", *verdicts)
