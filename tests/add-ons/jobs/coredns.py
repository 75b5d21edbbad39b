"""CoreDNS answers for the cluster, while the nodes' own DNS is turned off."""

from installation import Installation


def run(coredns: Installation, round_number: int) -> None:
    name = f"web-{round_number}"
    coredns.apply(coredns.web_server(name))
    coredns.wait_for_output(f"exec deployment/{name} -- timeout 10 wget -qO- http://{name}/", f"hello from {name}")

    # The query above must have reached CoreDNS.
    pod = coredns.get("pods --namespace kube-system --selector k8s-app=kube-dns")["items"][0]["metadata"]["name"]
    metrics = coredns.kubectl(f"get --raw /api/v1/namespaces/kube-system/pods/{pod}:9153/proxy/metrics").splitlines()
    assert any(it.startswith("coredns_dns_requests_total{") and 'type="A"' in it for it in metrics), "CoreDNS has not answered"
