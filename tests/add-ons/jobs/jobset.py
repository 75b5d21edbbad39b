"""JobSet runs a server and two workers. The workers fail in the first attempt, and fetch the server's page in the second."""

from installation import BUSYBOX, Installation

JOB_SET = """
apiVersion: jobset.x-k8s.io/v1alpha2
kind: JobSet
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  failurePolicy: {{maxRestarts: 1}}
  successPolicy: {{operator: All, targetReplicatedJobs: [workers]}}
  replicatedJobs:
  - name: server
    template:
      spec:
        template:
          spec:
            terminationGracePeriodSeconds: 1
            containers:
            - name: web
              image: {image}
              env: &attempt
              - {{name: ATTEMPT, valueFrom: {{fieldRef: {{fieldPath: "metadata.annotations['jobset.sigs.k8s.io/restart-attempt']"}}}}}}
              command: [sh, -c, "echo attempt $ATTEMPT >/tmp/index.html; exec httpd -f -h /tmp"]
  - name: workers
    template:
      spec:
        completions: 2
        parallelism: 2
        backoffLimit: 0
        template:
          spec:
            restartPolicy: Never
            terminationGracePeriodSeconds: 1
            containers:
            - name: worker
              image: {image}
              env: *attempt
              command:
              - sh
              - -ec
              - |
                [ "$ATTEMPT" = 1 ]
                until timeout 5 wget -qO- http://{name}-server-0-0.{name}/ | grep 'attempt 1'; do sleep 1; done
"""


def run(jobset: Installation, round_number: int) -> None:
    name = f"round-{round_number}"
    jobset.apply(JOB_SET.format(name=name, namespace=jobset.namespace, image=BUSYBOX))
    jobset.wait_for_condition(f"jobset {name}", "Completed")
    jobset.wait_for_field(f"jobset {name}", ".status.restarts", "1")
    # JobSet ends the server once the workers have succeeded.
    jobset.wait_for_output("get pods --field-selector status.phase=Running --output name", "")
