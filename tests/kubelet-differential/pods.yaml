# Pods that each show one part of a node's behaviour. specs.py expands this compact form; names that start with a dot are only anchors.
#
# A pod has fields of a PodSpec, and:
#   until        the states in which it is compared (default ready); see `has_reached` in observe.py
#   record       mounts a folder of the host at /record; its files and the HTTP requests that the pod receives are compared
#   racy         a regular expression for the keys of values that depend on timing, and are not compared
#   podSecurity  its securityContext
#   volumes      NAME: configMap, scripts (an executable ConfigMap), secret, emptyDir, memory, /HOST/PATH, or a volume source
#   init, containers  NAME: container. Without `containers`, the pod's other keys describe its only container.
# A container has fields of a Container, and:
#   run          a shell command. The default sleeps, and serves HTTP on the container's ports.
#   image        a tag of images.py, or a full reference
#   ports        NAME: NUMBER
#   probes       liveness, readiness or startup: PORT/PATH, PORT, exec, or a Probe
#   env          NAME: a value, a field path, a resource such as limits.cpu, secret, or an EnvVarSource
#   mounts       VOLUME[/SUBPATH]:PATH[:ro], or a VolumeMount
#   security, requests, limits

# The slowest pods come first.
crash-loop: {run: sleep 1; exit 3, until: "restarted, waiting CrashLoopBackOff", racy: restartCount|^last status|^event Normal Killing}
deadline: {activeDeadlineSeconds: 25, until: ended}
liveness-failure:
  restartPolicy: Never
  until: ended
  ports: {http: 8080}
  probes: {liveness: {httpGet: {port: http, path: /fail}, initialDelaySeconds: 5, failureThreshold: 2}}
startup-failure:
  restartPolicy: Never
  until: ended
  probes: {startup: {exec: {command: [sh, -c, echo out; exit 1]}, initialDelaySeconds: 5, failureThreshold: 2}}
readiness-failure:
  until: running, event Unhealthy
  probes: {readiness: {tcpSocket: {port: 9}}}
probe-timeout:
  until: running, event Unhealthy
  probes: {readiness: {exec: {command: [sleep, "30"]}, timeoutSeconds: 2}}

plain: {}
image-config: {image: configured, args: ["8081"], env: {OVERRIDDEN: pod}, terminationGracePeriodSeconds: 2}
terminal: {stdin: true, tty: true, workingDir: /new/folder}
environment:
  requests: {cpu: 25m, memory: 32Mi}
  limits: {memory: 64Mi}
  envFrom: [{configMapRef: {name: config}}, {prefix: S_, secretRef: {name: secret}}, {configMapRef: {name: missing, optional: true}}]
  env:
    NAME: metadata.name
    UID: metadata.uid
    LABEL: metadata.labels['app']
    NODE: spec.nodeName
    ACCOUNT: spec.serviceAccountName
    HOST_IPS: status.hostIPs
    POD_IPS: status.podIPs
    CPU: requests.cpu
    ALL_CPUS: limits.cpu
    MEMORY: {resourceFieldRef: {resource: limits.memory, divisor: 1M}}
    EXPANDED: $(NAME) $$(NAME) $(LATER) $(key) $(MY_WEB_SERVICE_PORT) $(
    LATER: ""
  command: [sh, -c, "program", $(NAME), $$(NAME), $(MISSING)]
  terminationGracePeriodSeconds: 2
no-service-links: {enableServiceLinks: false, automountServiceAccountToken: false}

names:
  hostname: first
  subdomain: group
  setHostnameAsFQDN: true
  hostAliases: [{ip: 198.18.0.1, hostnames: [a.test, b.test]}]
  dnsConfig: {nameservers: [198.18.0.2], searches: [extra.test], options: [{name: ndots, value: "2"}]}
dns-of-node: {dnsPolicy: Default, hostnameOverride: other.example.test}
dns-none: {dnsPolicy: None, dnsConfig: {nameservers: [198.18.0.2], options: [{name: edns0}]}}
host-namespaces: {hostNetwork: true, hostPID: true, hostIPC: true, hostAliases: [{ip: 198.18.0.1, hostnames: [a.test]}]}
shared-processes: {shareProcessNamespace: true, containers: {one: {}, two: {}}}

.volumes: &volumes
  volumes:
    config: configMap
    items: {configMap: {name: config, defaultMode: 0400, items: [{key: key, path: a/b/c}, {key: app.conf, path: d, mode: 0751}]}}
    optional: {secret: {secretName: missing, optional: true}}
    secret: secret
    disk: emptyDir
    memory: {emptyDir: {medium: Memory, sizeLimit: 8Mi}}
    downward:
      downwardAPI:
        items:
          - {path: labels, fieldRef: {fieldPath: metadata.labels}}
          - {path: note, fieldRef: {fieldPath: "metadata.annotations['note']"}}
          - {path: cpu, resourceFieldRef: {containerName: main, resource: requests.cpu, divisor: 1m}}
    projected: {projected: {sources: [{secret: {name: secret}}, {serviceAccountToken: {path: token, audience: test}}]}}
  env: {NAME: metadata.name}
  mounts:
    [config:/config, config/app.conf:/etc/app.conf, items:/items, optional:/optional, secret:/secret, disk:/disk, "disk/a/b:/sub:ro",
     memory:/memory, downward:/downward, projected:/projected, {name: disk, mountPath: /expression, subPathExpr: $(NAME)}]
volumes: *volumes
volumes-with-user: {<<: *volumes, podSecurity: {runAsUser: 1000}}
volumes-with-group: {<<: *volumes, podSecurity: {runAsUser: 1000, fsGroup: 3000}}

groups-merged: {podSecurity: {runAsUser: 1000, runAsGroup: 4000, supplementalGroups: [5000]}}
groups-strict: {podSecurity: {runAsUser: 1000, runAsGroup: 4000, supplementalGroups: [5000], supplementalGroupsPolicy: Strict}}
capabilities:
  podSecurity:
    seccompProfile: {type: RuntimeDefault}
    sysctls: [{name: kernel.shm_rmid_forced, value: "1"}, {name: net.ipv4.ip_local_port_range, value: 20000 30000}]
  containers:
    added: {security: {capabilities: {add: [NET_ADMIN, SYS_TIME], drop: [CHOWN]}}}
    unconfined: {security: {seccompProfile: {type: Unconfined}, runAsUser: 12345, capabilities: {drop: [ALL], add: [NET_RAW]}}}
guaranteed: {limits: {cpu: 150m, memory: 50M}}
burstable:
  init: {setup: {limits: {cpu: 200m, memory: 96Mi}}}
  containers:
    small: {requests: {cpu: 1m, memory: 16Mi}, limits: {cpu: 300m, memory: 32Mi}}
    large: {requests: {cpu: 33m, memory: 1Gi}, limits: {cpu: 1500m, memory: 2Gi}}
readiness-gate: {readinessGates: [{conditionType: example.test/gate}], until: running}

http-requests:
  record: true
  ports: {http: 8080}
  probes:
    startup: {httpGet: {port: http, path: "/startup?a=b%20c"}, initialDelaySeconds: 2, failureThreshold: 10}
    liveness: {httpGet: {port: 8080, path: redirect}}
    readiness:
      httpGet:
        port: http
        path: /headers
        httpHeaders: [{name: Host, value: a.test}, {name: accept, value: ""}, {name: x-a, value: "1"}, {name: X-A, value: "2"}]
  lifecycle: {preStop: {httpGet: {port: http, path: /pre-stop, httpHeaders: [{name: x-b, value: "3"}]}}}
termination-order:
  record: true
  init:
    first: {restartPolicy: Always, run: "trap 'echo first >>/record/signals; exit' TERM; sleep 100000 & wait"}
    second: {restartPolicy: Always, run: "trap 'sleep 1; echo second >>/record/signals; exit' TERM; sleep 100000 & wait"}
  run: "trap 'sleep 1; echo main >>/record/signals; exit 7' TERM; sleep 100000 & wait"
  lifecycle:
    postStart: {exec: {command: [sh, -c, echo postStart >>/record/signals]}}
    preStop: {exec: {command: [sh, -c, sleep 1; echo preStop >>/record/signals]}}
stop-signal:
  record: true
  image: configured
  terminationGracePeriodSeconds: 4
  run: for s in HUP INT QUIT TERM USR1; do trap "echo $s >>/record/signals" $s; done; while true; do sleep 100000 & wait; done
pre-stop-failure: {lifecycle: {preStop: {exec: {command: [sh, -c, echo out; exit 2]}}}}
pre-stop-too-long: {racy: FailedPreStopHook, terminationGracePeriodSeconds: 3, lifecycle: {preStop: {exec: {command: [sleep, "100"]}}}}
post-start-failure: {restartPolicy: Never, until: ended, lifecycle: {postStart: {exec: {command: [sh, -c, sleep 1; echo out; exit 2]}}}}

succeeded: {restartPolicy: Never, until: ended, run: echo result >/dev/termination-log}
message-from-logs: {restartPolicy: Never, until: ended, terminationMessagePolicy: FallbackToLogsOnError, run: seq 100; exit 4}
init-failure: {restartPolicy: Never, until: ended, init: {fails: {run: exit 5}, next: {}}}
out-of-memory: {restartPolicy: Never, until: ended, limits: {memory: 24Mi}, run: sleep 2; exec dd if=/dev/zero of=/dev/null bs=100M count=1}
missing-command: {restartPolicy: Never, until: ended, command: [/missing]}
# Nothing listens on this port of the node's own loopback.
missing-image: {image: "127.0.0.1:1/missing:v1", until: waiting ImagePullBackOff}
never-pulled: {image: missing, imagePullPolicy: Never, until: waiting ErrImageNeverPull}
invalid-image: {image: example.test/UPPER, until: waiting InvalidImageName}
missing-key: {env: {A: {configMapKeyRef: {name: config, key: missing}}}, until: waiting CreateContainerConfigError}
missing-secret: {envFrom: [{secretRef: {name: missing}}], until: waiting CreateContainerConfigError}
missing-config-map: {volumes: {config: {configMap: {name: missing}}}, mounts: [config:/config], until: event FailedMount}
missing-host-path: {volumes: {host: {hostPath: {path: /missing, type: Directory}}}, mounts: [host:/host], until: event FailedMount}
root-not-allowed: {security: {runAsNonRoot: true}, until: waiting CreateContainerConfigError}
user-not-numeric: {image: configured, security: {runAsNonRoot: true}, until: waiting CreateContainerConfigError}

rejected-for-cpu: {requests: {cpu: "5000"}, until: ended}
rejected-for-selector: {nodeSelector: {missing: label}, until: ended}
rejected-for-sysctl: {podSecurity: {sysctls: [{name: kernel.msgmax, value: "1000"}]}, until: ended}
rejected-for-os: {os: {name: windows}, until: ended}
