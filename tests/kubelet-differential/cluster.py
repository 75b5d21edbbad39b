"""Starts a cluster with one agent, and joins a stock kubelet to it as docs/operate/kubelet.md describes.

Everything runs in the namespaces of scripts/lib/namespaces.sh, and ends with them. That includes a Docker Engine, because the
machine's engine would not see the agent's mounts. The kubelet has further network and mount namespaces.
"""

import json
import os
from dataclasses import dataclass
from pathlib import Path

import images
from api import Api, Json, is_ready
from testbed import local
from testbed.cluster import CONTROL
from testbed.commands import kubectl, run
from testbed.local import CLUSTER, WORK, start_process
from testbed.waiting import retry_until

RESOLV_CONF = WORK / "resolv.conf"
IMAGES = WORK / "images.tar"
# The kubelet's files, in a folder that both mount namespaces see.
KUBELET = WORK / "kubelet"
SOCKET = KUBELET / "containerd.sock"
# The network between the two nodes. The agent has the address .1, and the kubelet .2.
LINK_NETWORK = "198.19.1"
# Features that are on by default in the version that Kontiki announces, but not in the kubelet's.
GATES = ("ContainerRestartRules", "EnvFiles", "HostnameOverride")


@dataclass(frozen=True)
class Node:
    name: str
    address: str
    # The namespace of the pods that the test gives to this node.
    namespace: str


AGENT_NODE = Node("node-1", "198.19.0.2", "on-agent")
KUBELET_NODE = Node("stock-1", f"{LINK_NETWORK}.2", "on-kubelet")
NODES = (KUBELET_NODE, AGENT_NODE)


def start_kontiki(runtime: str) -> Api:
    local.prepare()
    KUBELET.mkdir()
    RESOLV_CONF.write_text("nameserver 198.19.0.1\nsearch example.test\noptions timeout:1\n")
    images.write(IMAGES)
    if runtime == "docker":
        local.start_engine("--iptables=false")
    flags = [] if runtime == "docker" else ["--runtime", runtime]
    local.start_cluster("--resolv-conf", RESOLV_CONF, *flags)
    run(os.environ["KONTIKI"], "image", "load", IMAGES)
    return Api(CLUSTER / "kubeconfig")


def write_bootstrap_kubeconfig(api: Api) -> None:
    account = "--serviceaccount=kube-system:kubelet-bootstrap"
    requests = "system:certificates.k8s.io:certificatesigningrequests"
    kubectl("-n", "kube-system", "create", "serviceaccount", "kubelet-bootstrap")
    kubectl("create", "clusterrolebinding", "kubelet-bootstrap", "--clusterrole=system:node-bootstrapper", account)
    kubectl("create", "clusterrolebinding", "kubelet-approve", f"--clusterrole={requests}:nodeclient", account)
    kubectl("create", "clusterrolebinding", "kubelet-renew", f"--clusterrole={requests}:selfnodeclient", "--group=system:nodes")
    authority = retry_until("the cluster has published its CA", lambda: api.get("namespaces/kube-system/configmaps/kube-root-ca.crt"))
    (KUBELET / "ca.crt").write_text(authority["data"]["ca.crt"])
    token = kubectl("-n", "kube-system", "create", "token", "kubelet-bootstrap", "--duration=1h").strip()
    # Apart from loopback, a local cluster listens only at the address for pods.
    subset = retry_until("the API has an endpoint", lambda: api.get("namespaces/default/endpoints/kubernetes").get("subsets"))[0]
    server = f"https://{subset['addresses'][0]['ip']}:{subset['ports'][0]['port']}"
    config = ("--kubeconfig", KUBELET / "bootstrap.conf", "config")
    kubectl(*config, "set-cluster", "c", "--server", server, "--certificate-authority", KUBELET / "ca.crt", "--embed-certs")
    kubectl(*config, "set-credentials", "u", "--token", token)
    kubectl(*config, "set-context", "c", "--cluster=c", "--user=u")
    kubectl(*config, "use-context", "c")


def kubelet_config() -> Json:
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{SOCKET}",
        "authentication": {"anonymous": {"enabled": False}, "webhook": {"enabled": True}, "x509": {"clientCAFile": f"{KUBELET}/ca.crt"}},
        "authorization": {"mode": "Webhook"},
        "rotateCertificates": True,
        "clusterDomain": "cluster.local",
        "clusterDNS": ["10.96.0.10"],
        # The rest is only for this test.
        "cgroupRoot": "/kubelet",
        "failSwapOn": False,
        "featureGates": dict.fromkeys(GATES, True),
        "makeIPTablesUtilChains": False,
        "oomScoreAdj": 0,
        "resolvConf": str(RESOLV_CONF),
        # The kubelet may only report a finished resize in its next periodic sync.
        "syncFrequency": "20s",
    }


def containerd_config(programs: Path) -> str:
    return f"""version = 3
root = "{KUBELET}/containerd"
grpc.address = "{SOCKET}"
[plugins.'io.containerd.nri.v1.nri']
disable = true
[plugins.'io.containerd.cri.v1.images']
# As in the built-in runtime. Both settings change the error of a failed pull.
use_local_image_pull = true
registry.config_path = "{KUBELET}/registries"
[plugins.'io.containerd.cri.v1.images'.pinned_images]
sandbox = "{images.REPOSITORY}:pause"
[plugins.'io.containerd.cri.v1.runtime']
restrict_oom_score_adj = true
cni = {{ bin_dirs = ["/usr/lib/cni"], conf_dir = "{KUBELET}/cni" }}
[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{ BinaryName = "{programs}/runc" }}
"""


def create_kubelet_namespaces() -> list[object]:
    """Returns the command that enters the new namespaces."""
    Path("/var/lib/kubelet").mkdir(exist_ok=True)
    private = (f"mount -t tmpfs -o mode=755,size=16g tmpfs {folder}" for folder in ("/run", "/var/log", "/var/lib/kubelet"))
    mounts = " && ".join([*private, "mount --make-rshared /"])
    holder = start_process("namespaces", "unshare", "--net", "--mount", "sh", "-c", f"{mounts} && touch {KUBELET}/mounted && exec sleep infinity")
    retry_until("the kubelet's namespaces exist", (KUBELET / "mounted").exists)
    enter: list[object] = ["nsenter", "--target", holder.pid, "--net", "--mount"]
    run(CONTROL, "connect", "kubelet", holder.pid, LINK_NETWORK)
    run(*enter, "ip", "route", "add", "default", "via", f"{LINK_NETWORK}.1")
    return enter


def join_kubelet(api: Api) -> list[object]:
    """Returns the command that enters the kubelet's namespaces."""
    programs, node = Path(os.environ["KONTIKI_CONTAINERD"]), KUBELET_NODE
    enter = create_kubelet_namespaces()
    (KUBELET / "cni").mkdir()
    (KUBELET / "containerd.toml").write_text(containerd_config(programs))
    path = f"PATH={programs}:{os.environ['PATH']}"
    start_process("containerd", *enter, "env", path, "containerd", "--config", KUBELET / "containerd.toml")
    write_bootstrap_kubeconfig(api)
    retry_until("the kubelet's containerd has started", SOCKET.exists)
    run(*enter, programs / "ctr", "--address", SOCKET, "--namespace=k8s.io", "images", "import", "--local", IMAGES)
    (KUBELET / "kubelet.yaml").write_text(json.dumps(kubelet_config()))
    flags = {
        "config": KUBELET / "kubelet.yaml",
        "bootstrap-kubeconfig": KUBELET / "bootstrap.conf",
        "kubeconfig": KUBELET / "kubelet.conf",
        "cert-dir": KUBELET / "pki",
        "hostname-override": node.name,
        "node-ip": node.address,
    }
    start_process("kubelet", *enter, Path(os.environ["KONTIKI_KUBERNETES"], "kubelet"), *(f"--{name}={value}" for name, value in flags.items()))
    cidr = retry_until("the kubelet has registered", lambda: api.get(f"nodes/{node.name}")["spec"].get("podCIDR"))
    ipam = {"type": "host-local", "subnet": cidr, "routes": [{"dst": "0.0.0.0/0"}]}
    network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "isGateway": True, "ipam": ipam}]}
    (KUBELET / "cni/10-pods.conflist").write_text(json.dumps(network))
    retry_until("the kubelet's node is ready", lambda: is_ready(api.get(f"nodes/{node.name}")))
    return enter


def route_to_kubelets_pods(api: Api) -> None:
    cidr = api.get(f"nodes/{KUBELET_NODE.name}")["spec"]["podCIDR"]
    run("ip", "route", "replace", cidr, "via", KUBELET_NODE.address)
