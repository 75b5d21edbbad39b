"""What became generally available in Kubernetes 1.36 and 1.37, where it takes several components at once."""

import base64
import subprocess
import tempfile
from datetime import datetime, timedelta
from pathlib import Path

from support import (
    Space,
    api,
    change,
    condition,
    gone,
    has,
    new_condition,
    open_nodes,
    raw,
    same,
    scenario,
    shell,
    until,
    word,
)

BUNDLES = "/apis/certificates.k8s.io/v1/clustertrustbundles"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
DEVICES = "/apis/resource.k8s.io/v1"
MIGRATIONS = "/apis/storagemigration.k8s.io/v1/storageversionmigrations"


def openssl(folder, line, given=b""):
    return subprocess.run(["openssl", *line.split()], input=given, cwd=folder, check=True, capture_output=True).stdout.decode()


def issue(folder, request):
    """The status with which a signer answers, for a day."""
    stub = base64.b64decode(request["spec"]["stubPKCS10Request"])
    chain = openssl(folder, "x509 -req -inform DER -CA ca.pem -CAkey ca.key -days 1 -subj /CN=pod", stub)
    dates = openssl(folder, "x509 -noout -dates -dateopt iso_8601", chain.encode())
    start, end = (datetime.strptime(line.split("=")[1], "%Y-%m-%d %H:%M:%S%z") for line in dates.splitlines())
    times = {"notBefore": start, "beginRefreshAt": start + timedelta(hours=12), "notAfter": end}
    texts = {name: time.isoformat() for name, time in times.items()}
    return {"conditions": [new_condition("Issued")], "certificateChain": chain, **texts}


@scenario
def certificates_in_projected_volumes():
    """A pod waits for its signer, and then finds its key, its certificate and the signer's authority."""
    signer = f"example.com/{word()}"
    bundle = signer.replace("/", ":") + ":a"
    with Space() as space, tempfile.TemporaryDirectory() as folder:
        openssl(folder, "req -x509 -newkey ed25519 -nodes -keyout ca.key -out ca.pem -subj /CN=ca")
        authority = Path(folder, "ca.pem").read_text()
        api("POST", BUNDLES, {"metadata": {"name": bundle}, "spec": {"signerName": signer, "trustBundle": authority}})
        try:
            asked = {"signerName": signer, "maxExpirationSeconds": 2 * 86400}
            api_authority = {"signerName": "kubernetes.io/kube-apiserver-serving", "labelSelector": {}, "path": "api"}
            kinds = ("ED25519", "RSA3072")
            sources = [
                {"clusterTrustBundle": {"name": bundle, "path": "ca"}},
                {"clusterTrustBundle": api_authority},
                *({"podCertificate": {**asked, "keyType": kind, "credentialBundlePath": kind}} for kind in kinds),
            ]
            sleeper = shell("/bin/busybox sleep 600", volumeMounts=[{"name": "v", "mountPath": "/v"}])
            space.start("p", sleeper, volumes=[{"name": "v", "projected": {"sources": sources}}])
            has(until("an event", lambda: space.events("FailedMount", "p"), 300)[0]["message"], f"waiting for the signer {signer}")
            for request in space.list("podcertificaterequests"):
                space.patch("podcertificaterequests", request["metadata"]["name"], {"status": issue(folder, request)}, part="status")
            space.ready_pod("p")
            same(space.exec("p", "/bin/busybox", "cat", "/v/ca").strip(), authority.strip())
            published = space.get("configmaps", "kube-root-ca.crt")["data"]["ca.crt"]
            same(space.exec("p", "/bin/busybox", "cat", "/v/api").strip(), published.strip())
            for kind in kinds:
                credential = space.exec("p", "/bin/busybox", "cat", f"/v/{kind}").encode()
                same(openssl(folder, "x509 -noout -pubkey", credential), openssl(folder, "pkey -pubout", credential), kind)
        finally:
            raw("DELETE", f"{BUNDLES}/{bundle}")


@scenario
def extended_resource_from_a_tainted_device():
    """The scheduler makes a claim for an extended resource, and a DeviceTaintRule evicts its pod."""
    name, node = f"e2e-{word()}", open_nodes()[0]
    driver = f"{name}.example.com"
    resource, selector = f"{driver}/gpu", {"cel": {"expression": f"device.driver == '{driver}'"}}
    pool = {"name": "a", "generation": 1, "resourceSliceCount": 1}

    def make(plural, **spec):
        api("POST", f"{DEVICES}/{plural}", {"metadata": {"name": name}, "spec": spec})

    with Space() as space:
        try:
            make("deviceclasses", extendedResourceName=resource, selectors=[selector])
            make("resourceslices", driver=driver, nodeName=node, pool=pool, devices=[{"name": "gpu-0"}])
            space.start("p", shell("true", resources={"limits": {resource: "1"}}))
            events = until("the node asks the driver", lambda: space.events("FailedPrepareDynamicResources", "p"))
            has(events[0]["message"], f"DRA driver {driver} is not registered")
            claim = space.get("pods", "p")["status"]["extendedResourceClaimStatus"]["resourceClaimName"]
            same(space.get("resourceclaims", claim)["status"]["allocation"]["devices"]["results"][0]["device"], "gpu-0")
            make("devicetaintrules", deviceSelector={"driver": driver}, taint={"key": "repair", "effect": "NoExecute"})
            until("pod and claim are gone", lambda: gone(space.at("pods/p")) and gone(space.at("resourceclaims", claim)))
        finally:
            for plural in ("devicetaintrules", "resourceslices", "deviceclasses"):
                raw("DELETE", f"{DEVICES}/{plural}/{name}")


@scenario
def migration_of_a_storage_version():
    """After a StorageVersionMigration, the old version can be removed from its definition."""
    group = f"{word()}.example.com"
    name, schema = f"widgets.{group}", {"openAPIV3Schema": {"type": "object"}}
    v1, v2 = ({"name": version, "served": True, "storage": True, "schema": schema} for version in ("v1", "v2"))
    spec = {"group": group, "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"}, "versions": [v1]}
    api("POST", DEFINITIONS, {"metadata": {"name": name}, "spec": spec})
    try:
        until("it is served", lambda: api("GET", f"/apis/{group}/v1/widgets"))
        for number in range(40):
            api("POST", f"/apis/{group}/v1/widgets", {"apiVersion": f"{group}/v1", "kind": "Widget", "metadata": {"name": f"w{number}"}})
        change(f"{DEFINITIONS}/{name}", lambda it: it["spec"].update(versions=[{**v1, "storage": False}, v2]))
        api("POST", MIGRATIONS, {"metadata": {"name": name}, "spec": {"resource": {"group": group, "resource": "widgets"}}})
        until("it has succeeded", lambda: condition(api("GET", f"{MIGRATIONS}/{name}"), "Succeeded"))
        change(f"{DEFINITIONS}/{name}", lambda it: it["spec"].update(versions=[v2]))
        same(len(api("GET", f"/apis/{group}/v2/widgets")["items"]), 40, "widgets")
    finally:
        raw("DELETE", f"{MIGRATIONS}/{name}")
        raw("DELETE", f"{DEFINITIONS}/{name}")


@scenario
def both_versions_of_resource_metrics():
    for version in ("v1", "v1beta1"):
        path = f"/apis/metrics.k8s.io/{version}/nodes/{open_nodes()[0]}"
        found = until("the node has metrics", lambda path=path: api("GET", path))
        same((found["apiVersion"], sorted(found["usage"])), (f"metrics.k8s.io/{version}", ["cpu", "memory"]))
