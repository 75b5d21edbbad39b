"""Tekton runs two tasks that share a volume. It ends the sidecar of the first by changing the container's image."""

from installation import BUSYBOX, Installation, eventually

PIPELINE_RUN = """
apiVersion: tekton.dev/v1
kind: PipelineRun
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  workspaces:
  - name: shared
    volumeClaimTemplate: {{spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 100Mi}}}}}}}}
  pipelineSpec:
    workspaces: [{{name: shared}}]
    results: [{{name: page, value: $(tasks.read.results.page)}}]
    tasks:
    - name: fetch
      workspaces: [{{name: shared}}]
      taskSpec:
        workspaces: [{{name: shared}}]
        sidecars:
        - name: web
          image: {image}
          command: [sh, -c, "printf {name} >/tmp/index.html; trap exit TERM; httpd -f -p 8080 -h /tmp & wait"]
          readinessProbe: {{tcpSocket: {{port: 8080}}}}
        steps: [{{name: fetch, image: "{image}", script: "wget -O $(workspaces.shared.path)/page http://127.0.0.1:8080/"}}]
    - name: read
      runAfter: [fetch]
      workspaces: [{{name: shared}}]
      taskSpec:
        workspaces: [{{name: shared}}]
        results: [{{name: page}}]
        steps: [{{name: read, image: "{image}", script: "cp $(workspaces.shared.path)/page $(results.page.path)"}}]
"""


def run(tekton: Installation, round_number: int) -> None:
    name = f"round-{round_number}"
    tekton.apply(PIPELINE_RUN.format(name=name, namespace=tekton.namespace, image=BUSYBOX))
    tekton.wait_for_condition(f"pipelinerun {name}", "Succeeded")
    tekton.wait_for_field(f"pipelinerun {name}", ".status.results[0].value", name)

    def has_sidecar_ended() -> None:
        pod = tekton.get(f"pod {name}-fetch-pod")
        assert all("terminated" in it["state"] for it in pod["status"]["containerStatuses"]), pod["status"]

    eventually(has_sidecar_ended)
