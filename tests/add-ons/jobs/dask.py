"""The Dask operator starts a scheduler and workers, which then compute a sum."""

from installation import Installation, eventually

IMAGE = "ghcr.io/dask/dask:2025.4.1"
CLUSTER = """
apiVersion: kubernetes.dask.org/v1
kind: DaskCluster
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  worker:
    replicas: 1
    spec:
      containers: [{{name: worker, image: "{image}", args: [dask, worker, --name, $(DASK_WORKER_NAME), --nthreads, "1"]}}]
  scheduler:
    spec:
      containers:
      - name: scheduler
        image: {image}
        args: [dask, scheduler]
        ports: [{{name: http-dashboard, containerPort: 8787}}]
        readinessProbe: {{httpGet: {{port: http-dashboard, path: /health}}, timeoutSeconds: 10}}
    service:
      type: ClusterIP
      selector: {{dask.org/cluster-name: {name}, dask.org/component: scheduler}}
      ports: [{{name: tcp-comm, port: 8786}}, {{name: http-dashboard, port: 8787}}]
"""

# Each worker computes one part, so the sum needs a transfer between their pods.
COMPUTATION = """
from distributed import Client

client = Client("127.0.0.1:8786")
client.wait_for_workers(2, timeout=60)
first, second = client.nthreads()
parts = [client.submit(pow, 2, 10, workers=[first]), client.submit(pow, 10, 3, workers=[second])]
print(client.submit(sum, parts).result(timeout=60))
"""


def run(dask: Installation, round_number: int) -> None:
    name = f"round-{round_number}"
    dask.apply(CLUSTER.format(name=name, namespace=dask.namespace, image=IMAGE))
    # The cluster's phase can stay Pending, because two of the operator's handlers race to write it.
    dask.wait_for_field(f"deployments --selector dask.org/workergroup-name={name}-default", ".items[*].status.readyReplicas", "1")
    dask.wait_for_rollout(f"deployment/{name}-scheduler")
    dask.kubectl(f"scale daskworkergroup {name}-default --replicas 2")
    result = eventually(lambda: dask.kubectl(f"exec --stdin deployment/{name}-scheduler -- python -", COMPUTATION))
    assert result.strip() == "2024", f"the sum is {result}"

    dask.kubectl(f"delete daskcluster {name}")
    dask.wait_for_output("get pods,services --output name", "")
