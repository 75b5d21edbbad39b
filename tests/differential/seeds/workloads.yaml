# Pods and their controllers. `x-patches` lists patches that are sent as they are, in addition to the mutations.
apiVersion: v1
kind: Pod
metadata: {name: kiln, labels: {app: kiln}, annotations: {example.org/note: hot}}
spec:
  activeDeadlineSeconds: 900
  hostname: kiln
  subdomain: studio
  dnsPolicy: None
  dnsConfig: {nameservers: [192.0.2.53], searches: [studio.example.org], options: [{name: ndots, value: "2"}]}
  hostAliases: [{ip: 192.0.2.7, hostnames: [clay.example.org]}]
  imagePullSecrets: [{name: registry}]
  securityContext:
    runAsUser: 1000
    fsGroup: 2000
    seccompProfile: {type: RuntimeDefault}
    sysctls: [{name: kernel.shm_rmid_forced, value: "1"}]
  initContainers:
    - {name: warm, image: "example.org/warm:2", command: [warm], restartPolicy: Always}
  containers:
    - name: fire
      image: example.org/fire:1.4
      args: [--cone, "6"]
      ports: [{name: http, containerPort: 8080}]
      env:
        - {name: MODE, value: glaze}
        - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
        - {name: KEY, valueFrom: {secretKeyRef: {name: kiln, key: key}}}
      envFrom: [{prefix: K_, configMapRef: {name: kiln}}]
      resources: {requests: {cpu: 250m, memory: 64Mi}, limits: {cpu: "1", memory: 128Mi}}
      readinessProbe: {httpGet: {path: /ready, port: http, httpHeaders: [{name: Accept, value: text/plain}]}, periodSeconds: 5}
      livenessProbe: {grpc: {port: 9090}}
      lifecycle: {preStop: {sleep: {seconds: 3}}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: scratch, mountPath: /scratch, subPath: a}, {name: settings, mountPath: /etc/kiln, readOnly: true}]
  volumes:
    - {name: scratch, emptyDir: {sizeLimit: 1Gi}}
    - {name: settings, configMap: {name: kiln, items: [{key: a, path: a.conf, mode: 288}]}}
status:
  phase: Pending
  conditions: [{type: example.org/Warm, status: "True", lastTransitionTime: "2024-05-05T05:05:05Z"}]
  podIPs: [{ip: 192.0.2.20}]
  containerStatuses: [{name: fire, image: fire, imageID: "", ready: false, restartCount: 1, state: {waiting: {reason: Cold}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: placed}
spec:
  schedulingGates: [{name: example.org/wait}]
  nodeSelector: {disk: fast}
  tolerations: [{key: noisy, operator: Equal, value: very, effect: NoExecute, tolerationSeconds: 60}]
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchExpressions: [{key: floor, operator: Gt, values: ["1"]}]}]
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 10, podAffinityTerm: {topologyKey: room, labelSelector: {matchLabels: {app: kiln}}}}
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: room, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {a: b}}}]
  containers: [{name: main, image: example.org/main, volumeMounts: [{name: all, mountPath: /all}]}]
  volumes:
    - name: all
      projected:
        sources:
          - serviceAccountToken: {path: token, expirationSeconds: 3600}
          - downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}
    - {name: host, hostPath: {path: /srv, type: Directory}}
    - {name: claim, persistentVolumeClaim: {claimName: shelf}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wheel, labels: {app: wheel}, finalizers: [example.org/a, example.org/b]}
spec:
  replicas: 2
  minReadySeconds: 4
  selector: {matchLabels: {app: wheel}, matchExpressions: [{key: clay, operator: NotIn, values: [wet]}]}
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 10%}}
  template:
    metadata: {labels: {app: wheel}}
    spec:
      containers:
        - {name: spin, image: "example.org/spin:3", args: [a, b], env: [{name: A, value: "1"}, {name: B, value: "2"}]}
status: {replicas: 2, updatedReplicas: 2, readyReplicas: 1, conditions: [{type: Available, status: "False"}]}
x-patches:
  - json: [{op: replace, path: /spec/paused, value: true}]
  - json: [{op: remove, path: /spec/template/spec/containers/0/args/-1}]
  - json: [{op: add, path: /spec/template/spec/containers/-1/args/-3, value: z}]
  - json: [{op: add, path: /spec/template/spec/containers/0/args/3, value: z}]
  - json: [{op: add, path: /spec/template/spec/containers/0/resources/limits, value: {cpu: 1}}]
  - json: [{op: add, path: /spec/minReadySeconds}]
  - json: [{op: add, path: /spec/paused, value: true, comment: why}]
  - json: [{op: add, path: "", value: {}}]
  - json: [{op: add, path: spec/paused, value: true}]
  - json: [{op: copy, from: /spec/missing, path: /spec/minReadySeconds}]
  - json: [{op: move, from: /spec/missing, path: /spec/minReadySeconds}]
  - json: [{op: move, from: /spec/minReadySeconds, path: /spec/replicas}]
  - json: [{op: test, path: /spec/missing, value: null}]
  - json: [{op: test, path: /spec/replicas, value: 3}]
  - json: [{op: merge, path: /spec}]
  - json: [{op: remove}]
  - json: [{op: remove, path: 1}]
  - json: [null]
  - json: {}
  - merge: []
  - merge: {kind: StatefulSet}
  - merge: {metadata: {resourceVersion: "1"}}
  - merge: {metadata: {namespace: other}}
  - strategic: []
  - strategic: {spec: {strategy: {$retainKeys: [type], type: Recreate}}}
  - strategic: {spec: {strategy: {$retainKeys: [rollingUpdate], type: Recreate}}}
  - strategic: {spec: {strategy: {$patch: replace, type: Recreate}}}
  - strategic: {spec: {strategy: {$patch: delete}}}
  - strategic: {metadata: {$deleteFromPrimitiveList/finalizers: [example.org/a]}}
  - strategic: {metadata: {$setElementOrder/finalizers: [example.org/b, example.org/a]}}
  - strategic: {spec: {template: {spec: {containers: [{name: trim, image: trim}]}}}}
  - strategic: {spec: {template: {spec: {containers: [{name: spin, env: [{name: A, $patch: delete}, {name: C}]}]}}}}
  - strategic: {spec: {template: {spec: {containers: [{name: spin, env: [{$patch: replace}, {name: C}]}]}}}}
  - strategic: {spec: {template: {spec: {containers: [{name: spin, $setElementOrder/env: [{name: B}, {name: A}]}]}}}}
  - apply: {apiVersion: apps/v1, kind: Deployment, metadata: {name: wheel}, spec: {replicas: 3}}
  - apply: {apiVersion: apps/v1, kind: Deployment, spec: {paused: true}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: shelf}
spec:
  replicas: 1
  selector: {matchLabels: {app: shelf}}
  template: {metadata: {labels: {app: shelf}}, spec: {containers: [{name: main, image: "example.org/main:1"}]}}
status: {replicas: 1, fullyLabeledReplicas: 1}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: shelf}
spec:
  replicas: 1
  selector: {app: shelf}
  template: {metadata: {labels: {app: shelf}}, spec: {containers: [{name: main, image: "example.org/main:1"}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ledger}
spec:
  replicas: 1
  serviceName: ledger
  podManagementPolicy: Parallel
  ordinals: {start: 1}
  selector: {matchLabels: {app: ledger}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Retain}
  template: {metadata: {labels: {app: ledger}}, spec: {containers: [{name: main, image: "example.org/main:1"}]}}
  volumeClaimTemplates: [{metadata: {name: books}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}}]
status: {replicas: 1, readyReplicas: 1, availableReplicas: 1, collisionCount: 0}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: sweeper}
spec:
  selector: {matchLabels: {app: sweeper}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 2}}
  template: {metadata: {labels: {app: sweeper}}, spec: {hostNetwork: true, containers: [{name: main, image: "example.org/main:1"}]}}
status: {currentNumberScheduled: 1, desiredNumberScheduled: 2, numberMisscheduled: 0, numberReady: 1}
---
apiVersion: batch/v1
kind: Job
metadata: {name: firing}
spec:
  suspend: true
  completions: 4
  parallelism: 2
  completionMode: Indexed
  ttlSecondsAfterFinished: 600
  podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: In, values: [3, 4]}}]}
  template: {spec: {restartPolicy: Never, containers: [{name: main, image: "example.org/main:1"}]}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: stocktake}
spec:
  schedule: 15 3 1 1 *
  timeZone: Europe/Oslo
  suspend: true
  concurrencyPolicy: Replace
  jobTemplate: {spec: {template: {spec: {restartPolicy: OnFailure, containers: [{name: main, image: "example.org/main:1"}]}}}}
status: {lastScheduleTime: "2024-01-01T02:15:00Z"}
---
apiVersion: v1
kind: PodTemplate
metadata: {name: mould}
template: {spec: {containers: [{name: main, image: "example.org/main:1", startupProbe: {tcpSocket: {port: 80}}}]}}
---
apiVersion: apps/v1
kind: ControllerRevision
metadata: {name: ledger-1}
revision: 2
data: {shape: bowl}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: wheel}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: wheel}
  minReplicas: 2
  maxReplicas: 6
  metrics:
    - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}}
    - {type: External, external: {metric: {name: orders}, target: {type: Value, value: "30"}}}
  behavior: {scaleUp: {stabilizationWindowSeconds: 30, policies: [{type: Pods, value: 2, periodSeconds: 60}]}}
status: {desiredReplicas: 2, currentReplicas: 2}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: wheel}
spec: {maxUnavailable: 25%, selector: {matchLabels: {app: wheel}}, unhealthyPodEvictionPolicy: AlwaysAllow}
status: {currentHealthy: 2, desiredHealthy: 1, disruptionsAllowed: 1, expectedPods: 2}
