"""Compares what the two servers make of the answers of aggregated API servers."""

from extension_server import Reply
from servers import Request, Response
from testbed.waiting import until

API_SERVICES = "/apis/apiregistration.k8s.io/v1/apiservices"
DISCOVERY = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
TEXT = {"Content-Type": "text/plain"}
REPLIES = {
    "object": Reply({"kind": "Widget", "apiVersion": "other/v9", "metadata": {"name": "a"}}),
    "warning": Reply({}, headers={"Content-Type": "application/json", "Warning": '299 - "careful"'}),
    "status": Reply({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "Gone", "code": 410}, code=410),
    "text": Reply(b"no such widget", code=404, headers=TEXT),
    "empty": Reply(code=204, headers={}),
    "unauthorized": Reply(b"who are you", code=401, headers=TEXT),
    "redirect": Reply(code=302, headers={"Location": "/apis"}),
    "not-modified": Reply(code=304, headers={}),
}


def resource_list(*names):
    resources = [{"name": name, "singularName": "", "namespaced": True, "kind": "Widget", "verbs": ["get"]} for name in names]
    return Reply({"kind": "APIResourceList", "apiVersion": "v1", "resources": resources})


# The answers to the discovery of a group's version.
GROUPS = {
    "plain": resource_list("widgets", "widgets/status"),
    "subresource-first": resource_list("widgets/status", "widgets"),
    "only-subresources": resource_list("pods/http_requests", "pods/queue_length"),
    "no-resources": resource_list(),
    "no-list": Reply(b"ok", headers=TEXT),
    "forbidden": Reply(b"no", code=403, headers=TEXT),
}


def availability(client, group):
    conditions = client.send(Request("GET", f"{API_SERVICES}/v1.{group}")).body.get("status", {}).get("conditions", ())
    return next(({"status": it["status"], "reason": it["reason"]} for it in conditions), None)


def discovered(client, group):
    """The group's resources as kubectl lists them, or `None` while they are stale."""
    groups = client.send(Request("GET", "/apis", accept=DISCOVERY)).body["items"]
    versions = [version for it in groups if it["metadata"]["name"] == group for version in it["versions"]]
    if not versions or versions[0]["freshness"] != "Current":
        return None
    return {
        "resources": {
            it["resource"]: [it["scope"], it["responseKind"]["kind"], [sub["subresource"] for sub in it.get("subresources", ())]]
            for it in versions[0].get("resources", ())
        }
    }


def compare(run, server):
    def compare_results(what, ask):
        results = [until(f"the server answers ({what})", lambda client=client: ask(client)) for client in (run.reference, run.kontiki)]
        run.judge("APIService", what, *(Response(200, result, frozenset()) for result in results))

    service = {"metadata": {"name": "aggregated"}, "spec": {"type": "ExternalName", "externalName": "localhost"}}
    run.create("/api/v1/namespaces/default/services", service)
    reference = {"namespace": "default", "name": "aggregated", "port": server.server_port}
    for name, reply in GROUPS.items():
        group = f"{name}.example.com"
        server.routes[f"/apis/{group}/v1"] = lambda _, reply=reply: reply
        priorities = {"groupPriorityMinimum": 100, "versionPriority": 10}
        spec = {"group": group, "version": "v1", "service": reference, "insecureSkipTLSVerify": True} | priorities
        run.create(API_SERVICES, {"metadata": {"name": f"v1.{group}"}, "spec": spec})
        compare_results(f"availability of {name}", lambda client, group=group: availability(client, group))
        if isinstance(reply.body, dict):
            compare_results(f"discovery of {name}", lambda client, group=group: discovered(client, group))
    for name, reply in REPLIES.items():
        path = f"/apis/plain.example.com/v1/namespaces/default/widgets/{name}"
        server.routes[path] = lambda _, reply=reply: reply
        run.compare("APIService", f"reply {name}", Request("GET", path))
    run.compare("APIService", "unavailable", Request("GET", "/apis/forbidden.example.com/v1/widgets"))
    for name in GROUPS:
        run.both(Request("DELETE", f"{API_SERVICES}/v1.{name}.example.com"))
