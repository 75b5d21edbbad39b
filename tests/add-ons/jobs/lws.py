"""LeaderWorkerSet runs two groups, in which the worker copies its leader's page. The second round is a rolling update."""

from installation import BUSYBOX, Installation, eventually

GROUPS = """
apiVersion: leaderworkerset.x-k8s.io/v1
kind: LeaderWorkerSet
metadata: {{name: model, namespace: {namespace}}}
spec:
  replicas: 2
  leaderWorkerTemplate:
    size: 2
    leaderTemplate:
      spec:
        terminationGracePeriodSeconds: 1
        containers:
        - name: leader
          image: {image}
          command: [sh, -c, "echo {version} from $HOSTNAME >/tmp/index.html; exec httpd -f -h /tmp"]
    workerTemplate:
      spec:
        terminationGracePeriodSeconds: 1
        containers:
        - name: worker
          image: {image}
          command: [sh, -c, "until timeout 5 wget -O /tmp/index.html $LWS_LEADER_ADDRESS; do sleep 1; done; exec httpd -f -h /tmp"]
          readinessProbe: {{tcpSocket: {{port: 80}}, periodSeconds: 2}}
"""


def run(lws: Installation, round_number: int) -> None:
    version = f"version-{round_number}"

    def wait_for_groups() -> None:
        for leader in ["model-0", "model-1"]:
            lws.wait_for_output(f"exec {leader}-1 -- cat /tmp/index.html", f"{version} from {leader}")
        lws.wait_for_field("leaderworkerset model", ".status.readyReplicas", "2")

    def leader_uid() -> str:
        return lws.get("pod model-0")["metadata"]["uid"]

    lws.apply(GROUPS.format(version=version, namespace=lws.namespace, image=BUSYBOX))
    wait_for_groups()

    old_uid = leader_uid()
    lws.kubectl("delete pod model-0-1 --wait=false")

    def has_new_leader() -> None:
        assert leader_uid() != old_uid, "the leader has outlived its worker"

    eventually(has_new_leader)
    wait_for_groups()
