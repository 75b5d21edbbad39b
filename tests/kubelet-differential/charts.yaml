# Pods modelled on the defaults of thirty popular Helm charts, in the form that pods.yaml describes. They are not exact copies: programs
# sleep, claims are emptyDirs, probes use plain HTTP and short delays, CPU requests are at most 100m, and nothing is privileged.

.restricted: &restricted {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
.hardened: &hardened {<<: *restricted, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
.nobody: &nobody {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534, runAsNonRoot: true}
.bitnami-container: &bitnami-container
  security: {<<: *hardened, runAsUser: 1001, runAsGroup: 1001, seLinuxOptions: {}}
  requests: {cpu: 100m, memory: 128Mi, ephemeral-storage: 50Mi}
  limits: {cpu: 150m, memory: 192Mi, ephemeral-storage: 2Gi}
.bitnami: &bitnami
  <<: *bitnami-container
  automountServiceAccountToken: false
  podSecurity: {fsGroup: 1001, fsGroupChangePolicy: Always, supplementalGroups: [], sysctls: []}
  probes: {liveness: exec, readiness: exec}

chart-prometheus:
  podSecurity: *nobody
  terminationGracePeriodSeconds: 300
  volumes: {config: configMap, storage: emptyDir}
  containers:
    reloader: {ports: {metrics: 8080}, probes: {liveness: metrics/healthz, readiness: metrics/healthz}, mounts: ["config:/etc/config:ro"]}
    server: {ports: {web: 9090}, probes: {liveness: 9090/-/healthy, readiness: 9090/-/ready}, mounts: [config:/etc/config, storage:/data]}
chart-kube-state-metrics:
  podSecurity: {<<: *nobody, seccompProfile: {type: RuntimeDefault}}
  security: *restricted
  ports: {http: 8080, metrics: 8081}
  probes: {liveness: http/livez, readiness: metrics/readyz}
chart-node-exporter:
  automountServiceAccountToken: false
  hostNetwork: true
  hostPID: true
  nodeSelector: {kubernetes.io/os: linux}
  podSecurity: *nobody
  security: {readOnlyRootFilesystem: true}
  ports: {metrics: 9100}
  probes: {liveness: metrics/, readiness: metrics/}
  volumes: {proc: /proc, sys: /sys, root: /}
  mounts: ["proc:/host/proc:ro", "sys:/host/sys:ro", {name: root, mountPath: /host/root, readOnly: true, mountPropagation: HostToContainer}]
chart-alertmanager:
  podSecurity: {fsGroup: 65534}
  security: {runAsUser: 65534, runAsGroup: 65534, runAsNonRoot: true}
  env: {POD_IP: status.podIP}
  ports: {http: 9093}
  probes: {liveness: http/, readiness: http/}
  volumes: {config: configMap, storage: emptyDir}
  mounts: [config:/etc/alertmanager, storage:/alertmanager]
chart-pushgateway:
  podSecurity: {runAsUser: 65534, fsGroup: 65534, runAsNonRoot: true}
  ports: {metrics: 9091}
  probes: {liveness: 9091/-/healthy, readiness: 9091/-/ready}
  volumes: {storage: emptyDir}
  mounts: [storage:/data]
chart-blackbox-exporter:
  automountServiceAccountToken: false
  security: {<<: *restricted, runAsUser: 1000, runAsGroup: 1000, runAsNonRoot: true}
  ports: {http: 9115}
  probes: {liveness: http/-/healthy, readiness: http/-/healthy}
  volumes: {config: configMap}
  mounts: [config:/config]
chart-prometheus-adapter:
  podSecurity: {fsGroup: 10001}
  security: {<<: *hardened, runAsUser: 10001}
  ports: {https: 6443}
  probes: {liveness: https/healthz, readiness: https/healthz}
  volumes: {config: configMap, tmp: emptyDir}
  mounts: ["config:/etc/adapter/:ro", tmp:/tmp]
chart-grafana:
  podSecurity: {runAsUser: 472, runAsGroup: 472, fsGroup: 472, runAsNonRoot: true}
  security: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}
  env: {POD_IP: status.podIP, GF_SECURITY_ADMIN_PASSWORD: secret}
  ports: {grafana: 3000, gossip: 9094}
  probes: {liveness: 3000/api/health, readiness: 3000/api/health}
  volumes: {config: configMap, storage: emptyDir}
  mounts: [config/app.conf:/etc/grafana/grafana.ini, storage:/var/lib/grafana]
chart-loki:
  podSecurity: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, runAsNonRoot: true}
  volumes: {tmp: emptyDir, config: configMap, storage: emptyDir, rules: emptyDir}
  containers:
    loki:
      security: *restricted
      ports: {http-metrics: 3100, grpc: 9095}
      probes: {readiness: http-metrics/ready}
      mounts: [tmp:/tmp, config:/etc/loki/config, storage:/var/loki, rules:/rules]
    rules: {security: *restricted, mounts: [rules:/rules]}
chart-promtail:
  podSecurity: {runAsUser: 0, runAsGroup: 0}
  security: *restricted
  env: {HOSTNAME: spec.nodeName}
  ports: {http-metrics: 3101}
  probes: {readiness: http-metrics/ready}
  volumes: {config: secret, run: /run/promtail, pods: /var/log/pods}
  mounts: [config:/etc/promtail, run:/run/promtail, "pods:/var/log/pods:ro"]
chart-fluent-bit:
  ports: {http: 2020}
  probes: {liveness: http/, readiness: http/api/v2/health}
  volumes: {config: configMap, log: /var/log, id: {hostPath: {path: /var/lib/differential/resolv.conf, type: File}}}
  mounts: [config:/fluent-bit/etc/conf, log:/var/log, "id:/etc/machine-id:ro"]
chart-ingress-nginx:
  terminationGracePeriodSeconds: 300
  security: {<<: *hardened, readOnlyRootFilesystem: false, runAsUser: 101, runAsGroup: 82, capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}}
  requests: {cpu: 100m, memory: 90Mi}
  env: {POD_NAME: metadata.name, POD_NAMESPACE: metadata.namespace}
  ports: {http: 80, https: 443, health: 10254}
  probes: {liveness: 10254/healthz, readiness: 10254/healthz}
  lifecycle: {preStop: {exec: {command: [sleep, "1"]}}}
  volumes: {webhook: secret}
  mounts: ["webhook:/usr/local/certificates/:ro"]
chart-traefik:
  terminationGracePeriodSeconds: 60
  podSecurity: {runAsUser: 65532, runAsGroup: 65532, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  security: *restricted
  env: {POD_NAME: metadata.name}
  ports: {traefik: 8080, web: 8000, websecure: 8443}
  probes: {liveness: 8080/ping, readiness: 8080/ping}
  volumes: {data: emptyDir, tmp: emptyDir}
  mounts: [data:/data, tmp:/tmp]
chart-cert-manager:
  enableServiceLinks: false
  podSecurity: {runAsUser: 1000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  security: *restricted
  env: {POD_NAMESPACE: metadata.namespace}
  ports: {http-metrics: 9402, http-healthz: 9403}
  probes: {liveness: http-healthz/livez}
chart-metrics-server:
  priorityClassName: system-cluster-critical
  security: {<<: *hardened, runAsUser: 1000}
  requests: {cpu: 100m, memory: 200Mi}
  ports: {https: 10250}
  probes: {liveness: https/livez, readiness: https/readyz}
  volumes: {tmp: emptyDir}
  mounts: [tmp:/tmp]
chart-argo-cd:
  volumes: {files: emptyDir, tmp: emptyDir, hosts: configMap, tls: {secret: {secretName: missing, optional: true}}}
  init: {copy: {security: &argo {<<: *hardened, runAsUser: 999}, run: cp /etc/group /var/run/argocd, mounts: [files:/var/run/argocd]}}
  security: *argo
  env: {LOG_LEVEL: {configMapKeyRef: {name: config, key: missing, optional: true}}, REDIS_PASSWORD: secret}
  ports: {repo-server: 8081, metrics: 8084}
  probes: {liveness: "metrics/healthz?full=true", readiness: metrics/healthz}
  mounts: [hosts:/app/config/ssh, tls:/app/config/reposerver/tls, tmp:/tmp]
chart-external-dns:
  podSecurity: {fsGroup: 65534, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  security: {<<: *restricted, privileged: false, runAsUser: 65532, runAsGroup: 65532}
  ports: {http: 7979}
  probes: {liveness: http/healthz, readiness: http/healthz}
chart-coredns:
  dnsPolicy: Default
  security: {<<: *restricted, capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}}
  limits: {cpu: 100m, memory: 128Mi}
  ports: {dns: 53, health: 8080, ready: 8181}
  probes: {liveness: 8080/health, readiness: 8181/ready}
  volumes: {config: {configMap: {name: config, items: [{key: app.conf, path: Corefile}]}}}
  mounts: [config:/etc/coredns]
chart-metallb:
  hostNetwork: true
  terminationGracePeriodSeconds: 2
  security: {<<: *restricted, capabilities: {drop: [ALL], add: [NET_RAW]}}
  env: {METALLB_NODE_NAME: spec.nodeName, METALLB_HOST: status.hostIP, METALLB_ML_BIND_ADDR: status.podIP}
  ports: {monitoring: 7472, memberlist: 7946}
  probes: {liveness: monitoring/metrics, readiness: monitoring/metrics}
  volumes: {memberlist: secret, excluded: {configMap: {name: config, defaultMode: 0400}}}
  mounts: [memberlist:/etc/ml_secret_key, excluded:/etc/metallb]
chart-istiod:
  security: {<<: *restricted, runAsUser: 1337, runAsNonRoot: true}
  requests: {cpu: 100m, memory: 2Gi}
  env: {SERVICE_ACCOUNT: spec.serviceAccountName, GOMAXPROCS: limits.cpu}
  ports: {debug: 8080, webhooks: 15017}
  probes: {readiness: 8080/ready}
  volumes:
    certs: memory
    token: {projected: {sources: [{serviceAccountToken: {audience: istio-ca, expirationSeconds: 43200, path: istio-token}}]}}
    ca: {secret: {secretName: missing, optional: true}}
  mounts: ["token:/var/run/secrets/tokens:ro", certs:/var/run/secrets/istio-dns, "ca:/etc/cacerts:ro"]
chart-vault:
  terminationGracePeriodSeconds: 10
  podSecurity: {runAsUser: 100, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true}
  security: {allowPrivilegeEscalation: false}
  env: {POD_IP: status.podIP, VAULT_API_ADDR: "http://$(POD_IP):8200", HOSTNAME: metadata.name, HOME: /home/vault}
  ports: {http: 8200, internal: 8201}
  probes: {readiness: exec}
  lifecycle: {preStop: {exec: {command: [sh, -c, sleep 1]}}}
  volumes: {data: emptyDir, config: configMap, home: emptyDir}
  mounts: [data:/vault/data, config:/vault/config, home:/home/vault]
chart-jenkins:
  enableServiceLinks: false
  podSecurity: {runAsUser: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch, runAsNonRoot: true}
  volumes: {home: emptyDir, casc: emptyDir, config: configMap, tmp: emptyDir, secrets: {projected: {sources: [{secret: {name: secret}}]}}}
  init:
    config-reload-init: &reloader
      security: &read-only {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true}
      mounts: [casc:/var/jenkins_home/casc_configs, home:/var/jenkins_home, tmp:/tmp]
    init: {security: &jenkins {<<: *read-only, runAsGroup: 1000}, run: mkdir /var/jenkins_home/plugins, mounts: [home:/var/jenkins_home]}
  containers:
    jenkins:
      security: *jenkins
      requests: {cpu: 50m, memory: 256Mi}
      limits: {cpu: "2", memory: 4Gi}
      ports: {http: 8080, agents: 50000}
      probes: {startup: http/login, liveness: http/login, readiness: http/login}
      mounts: [home:/var/jenkins_home, casc:/var/jenkins_home/casc_configs, "config:/var/jenkins_config:ro",
               "secrets:/run/secrets/additional:ro", tmp:/tmp]
    config-reload: *reloader
chart-gitlab-runner:
  terminationGracePeriodSeconds: 3600
  podSecurity: {runAsUser: 100, fsGroup: 65533}
  security: {allowPrivilegeEscalation: false, runAsNonRoot: true, capabilities: {drop: [ALL]}}
  probes: {liveness: exec, readiness: exec}
  lifecycle: {preStop: {exec: {command: ["true"]}}}
  volumes: {secrets: memory, home: memory, config: configMap}
  mounts: [secrets:/secrets, home:/home/gitlab-runner/.gitlab-runner, config:/configmaps]
chart-velero:
  terminationGracePeriodSeconds: 3600
  volumes: {plugins: emptyDir, scratch: emptyDir, credentials: secret}
  env: {VELERO_NAMESPACE: metadata.namespace, LD_LIBRARY_PATH: /plugins}
  ports: {http-monitoring: 8085}
  probes: {liveness: http-monitoring/metrics, readiness: http-monitoring/metrics}
  mounts: [plugins:/plugins, credentials:/credentials, scratch:/scratch]
chart-postgresql:
  <<: *bitnami
  hostname: postgresql-0
  subdomain: postgresql-hl
  env: {POSTGRES_PASSWORD: secret}
  ports: {tcp-postgresql: 5432}
  volumes: {empty: emptyDir, shm: memory, data: emptyDir}
  mounts: [empty/tmp-dir:/tmp, empty/app-conf-dir:/opt/bitnami/postgresql/conf, shm:/dev/shm, data:/bitnami/postgresql]
chart-redis:
  <<: *bitnami
  ports: {redis: 6379}
  volumes: {start: scripts, password: secret, config: configMap, empty: emptyDir, data: emptyDir}
  mounts: [start:/opt/bitnami/scripts/start-scripts, password:/opt/bitnami/redis/secrets/, config:/opt/bitnami/redis/mounted-etc,
           empty/app-conf-dir:/opt/bitnami/redis/etc/, empty/tmp-dir:/tmp, data:/data]
chart-mysql:
  <<: *bitnami
  ports: {mysql: 3306}
  probes: {startup: exec, liveness: exec, readiness: exec}
  volumes: {config: configMap, empty: emptyDir, data: emptyDir}
  init: {preserve-logs: {<<: *bitnami-container, run: mkdir /emptydir/app-logs-dir, mounts: [empty:/emptydir]}}
  mounts: [data:/bitnami/mysql, empty/app-logs-dir:/opt/bitnami/mysql/logs, empty/app-conf-dir:/opt/bitnami/mysql/conf,
           config/app.conf:/opt/bitnami/mysql/conf/my.cnf]
chart-mongodb:
  <<: *bitnami
  env: {MONGODB_ROOT_PASSWORD: secret}
  ports: {mongodb: 27017}
  volumes: {scripts: {configMap: {name: config, defaultMode: 0550}}, empty: emptyDir, data: emptyDir}
  mounts: [empty/tmp-dir:/tmp, empty/mongosh-home:/.mongodb, data:/bitnami/mongodb, scripts:/bitnami/scripts]
chart-rabbitmq:
  <<: *bitnami
  terminationGracePeriodSeconds: 120
  env: {MY_POD_NAME: metadata.name, MY_POD_NAMESPACE: metadata.namespace, RABBITMQ_NODE_NAME: rabbit@$(MY_POD_NAME).$(MY_POD_NAMESPACE)}
  ports: {amqp: 5672, stats: 15672}
  lifecycle: {preStop: {exec: {command: [sh, -ec, "true"]}}}
  volumes: {config: {projected: {sources: [{secret: {name: secret}}]}}, empty: emptyDir, data: emptyDir}
  mounts: [config:/bitnami/rabbitmq/conf, empty/tmp-dir:/tmp, data:/opt/bitnami/rabbitmq/.rabbitmq/mnesia,
           empty/app-erlang-cookie:/opt/bitnami/rabbitmq/.rabbitmq/]
chart-nginx:
  <<: *bitnami
  ports: {http: 8080, https: 8443}
  probes: {liveness: http, readiness: http/}
  volumes: {empty: emptyDir, certificate: secret}
  init: {preserve-logs: {<<: *bitnami-container, mounts: [empty:/emptydir]}}
  mounts: [empty/tmp-dir:/tmp, empty/app-conf-dir:/opt/bitnami/nginx/conf, certificate:/certs]
