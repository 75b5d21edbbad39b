# volumes.export.driver_opts: the volume is mounted by the node that runs the service, with default options
# volumes.folder.driver_opts: the volume is mounted by the node that runs the service, with default options
# services.confined.dns: these servers are only asked if the node's resolvers do not respond
# services.confined.ulimits: memlock adds the capability IPC_LOCK, which the Pod Security levels baseline and restricted forbid
# services.confined.sysctls: the service only starts on nodes that have net.core.somaxconn in `allowed-unsafe-sysctls`
# services.confined.ports: ports on 192.0.2.1 are only open if the node that runs the service has that address
# services.privileged.volumes: these paths are mounted from the node that runs the service: /srv/a, /nonexistent, /srv/c
# services.stateful.tmpfs: the files in a tmpfs stay when the container restarts. They are only removed when the container is replaced.
# services.stateful.configs.uid: this key is ignored: /etc/text belongs to root, and all users of the container can read it
# services.guest.network_mode: this service runs as a container in the pod of stateful. It starts without waiting for stateful, and is scaled and replaced with it.
# services.surging.deploy.resources.reservations: the reservation of cpu is higher than the limit, so only the limit is reserved
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-one
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 1Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-two
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: "2147483648"
---
apiVersion: v1
data:
  content: text
kind: ConfigMap
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-text
---
apiVersion: v1
data:
  content: L2hvbWUvbWU=
kind: Secret
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-home
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    kontiki.io/compose-anonymous: "true"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-stateful-anonymous-acb30fce
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 1Gi
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-from-variants-back-d86b6e18
spec:
  ingress:
  - from:
    - podSelector:
        matchLabels:
          compose-network.kontiki.io/variants-back-a07263b7: ""
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: kontiki-proxy
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: variants
      compose-network.kontiki.io/variants-back-a07263b7: ""
  policyTypes:
  - Ingress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-from-variants-front-fbe3a2ec
spec:
  ingress:
  - from:
    - podSelector:
        matchLabels:
          compose-network.kontiki.io/variants-front-16752ce8: ""
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: kontiki-proxy
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: variants
      compose-network.kontiki.io/variants-front-16752ce8: ""
  policyTypes:
  - Ingress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-internal-0eed5fe1
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: variants
      kontiki.io/compose-internal: ""
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: variants
  name: variants-to-variants-back-a24457c9
spec:
  egress:
  - to:
    - podSelector:
        matchLabels:
          compose-network.kontiki.io/variants-back-a07263b7: ""
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: variants
      compose-network.kontiki.io/variants-back-a07263b7: ""
      kontiki.io/compose-internal: ""
  policyTypes:
  - Egress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: confined
    app.kubernetes.io/part-of: variants
  name: variants-confined-published-27e8b7d7
spec:
  ingress:
  - ports:
    - port: 10
      protocol: TCP
    - port: 53
      protocol: UDP
    - port: 80
      protocol: TCP
    - port: 9
      protocol: UDP
  podSelector:
    matchLabels:
      app.kubernetes.io/name: confined
      app.kubernetes.io/part-of: variants
  policyTypes:
  - Ingress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: surging
    app.kubernetes.io/part-of: variants
  name: variants-surging-published-d0407320
spec:
  ingress:
  - ports:
    - port: 80
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/name: surging
      app.kubernetes.io/part-of: variants
  policyTypes:
  - Ingress
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    kontiki.io/compose-project: variants
    kontiki.io/compose-workload: "{\"depth\":0,\"services\":{\"batch\":\"batch\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: batch
    app.kubernetes.io/part-of: variants
  name: batch
spec:
  backoffLimit: 2147483647
  completions: 2
  parallelism: 2
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"batch\":{\"restart\":\"on-failure\"}}"
        kontiki.io/compose-options: "{\"service\":\"batch\"}"
      labels:
        app.kubernetes.io/name: batch
        app.kubernetes.io/part-of: variants
        kontiki.io/compose-internal: ""
    spec:
      automountServiceAccountToken: false
      containers:
      - image: a
        imagePullPolicy: IfNotPresent
        name: batch
        securityContext:
          seccompProfile:
            type: RuntimeDefault
      enableServiceLinks: false
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 10
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{}}"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: batch
    app.kubernetes.io/part-of: variants
  name: batch
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: batch
    app.kubernetes.io/part-of: variants
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    kontiki.io/compose-project: variants
    kontiki.io/compose-workload: "{\"depth\":0,\"services\":{\"confined\":\"confined\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: confined
    app.kubernetes.io/part-of: variants
  name: confined
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: confined
      app.kubernetes.io/part-of: variants
  strategy:
    type: Recreate
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"confined\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"containers\":{\"confined\":{\"devices\":[{\"readOnly\":false,\"target\":\"/dev/fuse\",\"volume\":\"volume-0\"},{\"readOnly\":true,\"target\":\"/dev/a\",\"volume\":\"volume-1\"}],\"groups\":[\"audio\"],\"ulimits\":{\"memlock\":[-1,-1],\"nofile\":[1,2]}}},\"ownNames\":[\"a.example.com\",\"confined\",\"variants-confined-1\"],\"service\":\"confined\"}"
      labels:
        app.kubernetes.io/name: confined
        app.kubernetes.io/part-of: variants
        compose-network.kontiki.io/variants-back-a07263b7: ""
        compose-network.kontiki.io/variants-front-16752ce8: ""
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - echo $$(date)
        command:
        - sh
        - -c
        env:
        - name: EMPTY
          value: ""
        - name: TEXT
          value: $$(HOME)
        image: a
        imagePullPolicy: Always
        lifecycle:
          postStart:
            exec:
              command:
              - /bin/sh
              - -c
              - set -e; (a); (cd /srv; b)
          preStop:
            exec:
              command:
              - env
              - A=b
              - c
        name: confined
        ports:
        - containerPort: 5432
          hostIP: "127.0.0.1"
          hostPort: 5432
          protocol: TCP
        - containerPort: 53
          hostIP: "192.0.2.1"
          hostPort: 64706
          protocol: UDP
        - containerPort: 80
          protocol: TCP
        - containerPort: 9
          protocol: UDP
        - containerPort: 10
          protocol: TCP
        - containerPort: 81
          protocol: SCTP
        readinessProbe:
          exec:
            command:
            - "true"
          failureThreshold: 5
          periodSeconds: 2
          timeoutSeconds: 1
        resources:
          limits:
            cpu: 500m
          requests:
            cpu: 0m
            memory: "1048576"
        securityContext:
          allowPrivilegeEscalation: false
          appArmorProfile:
            localhostProfile: custom
            type: Localhost
          capabilities:
            add:
            - NET_ADMIN
            - CHOWN
            - IPC_LOCK
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsGroup: 8
          runAsUser: 7
          seLinuxOptions:
            level: s0
            role: r
            type: t
            user: u
          seccompProfile:
            type: RuntimeDefault
        stdin: true
        tty: true
        volumeMounts:
        - mountPath: /dev/fuse
          name: volume-0
        - mountPath: /dev/a
          name: volume-1
          readOnly: true
      dnsConfig:
        nameservers:
        - "192.0.2.1"
        - 2001:db8::1
        options:
        - name: ndots
          value: "2"
        - name: rotate
        searches:
        - example.com
        - '.'
      enableServiceLinks: false
      hostAliases:
      - hostnames:
        - a
        - b
        ip: "192.0.2.1"
      - hostnames:
        - c
        ip: 2001:db8::2
      hostnameOverride: a.example.com
      securityContext:
        supplementalGroups:
        - 10
        sysctls:
        - name: net.core.somaxconn
          value: "1024"
        - name: net.ipv4.tcp_syncookies
          value: "1"
      terminationGracePeriodSeconds: 1
      volumes:
      - hostPath:
          path: /dev/fuse
        name: volume-0
      - hostPath:
          path: /dev/null
        name: volume-1
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"variants_back\":[\"a.example.com\",\"confined\",\"variants-confined-1\"],\"variants_front\":[\"a.example.com\",\"confined\",\"variants-confined-1\"]}}"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: confined
    app.kubernetes.io/part-of: variants
  name: confined
spec:
  clusterIP: None
  ports:
  - name: tcp-10
    port: 10
    protocol: TCP
  - name: tcp-80
    port: 80
    protocol: TCP
  - name: tcp-5432
    port: 5432
    protocol: TCP
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: confined
    app.kubernetes.io/part-of: variants
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: confined
    app.kubernetes.io/part-of: variants
  name: confined-published
spec:
  ports:
  - name: tcp-8080
    port: 8080
    protocol: TCP
    targetPort: 80
  - name: udp-9
    port: 9
    protocol: UDP
    targetPort: 9
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: confined
    app.kubernetes.io/part-of: variants
  type: LoadBalancer
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: confined
    app.kubernetes.io/part-of: variants
  name: confined-ephemeral
spec:
  ports:
  - name: tcp-10
    port: 10
    protocol: TCP
    targetPort: 10
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: confined
    app.kubernetes.io/part-of: variants
  type: NodePort
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    kontiki.io/compose-project: variants
    kontiki.io/compose-workload: "{\"depth\":0,\"services\":{\"once\":\"once\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: once
    app.kubernetes.io/part-of: variants
  name: once
spec:
  backoffLimit: 0
  completions: 1
  parallelism: 1
  podFailurePolicy:
    rules:
    - action: Ignore
      onPodConditions:
      - status: "True"
        type: DisruptionTarget
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"once\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"ownNames\":[\"once\",\"variants-once-1\"],\"service\":\"once\"}"
      labels:
        app.kubernetes.io/name: once
        app.kubernetes.io/part-of: variants
        compose-network.kontiki.io/variants-back-a07263b7: ""
        kontiki.io/compose-internal: ""
    spec:
      automountServiceAccountToken: false
      containers:
      - image: a
        imagePullPolicy: IfNotPresent
        name: once
        securityContext:
          seccompProfile:
            type: RuntimeDefault
      enableServiceLinks: false
      hostname: variants-once-1
      restartPolicy: Never
      terminationGracePeriodSeconds: 10
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"variants_back\":[\"once\",\"variants-once-1\"]}}"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: once
    app.kubernetes.io/part-of: variants
  name: once
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: once
    app.kubernetes.io/part-of: variants
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  annotations:
    kontiki.io/compose-project: variants
    kontiki.io/compose-workload: "{\"depth\":0,\"services\":{\"privileged\":\"privileged\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: privileged
    app.kubernetes.io/part-of: variants
  name: privileged
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: privileged
      app.kubernetes.io/part-of: variants
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"privileged\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"service\":\"privileged\"}"
      labels:
        app.kubernetes.io/name: privileged
        app.kubernetes.io/part-of: variants
    spec:
      automountServiceAccountToken: false
      containers:
      - image: a
        imagePullPolicy: Never
        name: privileged
        securityContext:
          appArmorProfile:
            type: Unconfined
          privileged: true
          runAsUser: 9
          seLinuxOptions:
            type: spc_t
          seccompProfile:
            type: Unconfined
        volumeMounts:
        - mountPath: /a
          mountPropagation: Bidirectional
          name: volume-0
        - mountPath: /b
          name: volume-1
        - mountPath: /c
          mountPropagation: HostToContainer
          name: volume-2
          readOnly: true
      enableServiceLinks: false
      hostIPC: true
      hostNetwork: true
      hostPID: true
      terminationGracePeriodSeconds: 10
      volumes:
      - hostPath:
          path: /srv/a
        name: volume-0
      - hostPath:
          path: /nonexistent
          type: Directory
        name: volume-1
      - hostPath:
          path: /srv/c
        name: volume-2
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{}}"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: privileged
    app.kubernetes.io/part-of: variants
  name: privileged
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: privileged
    app.kubernetes.io/part-of: variants
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    kontiki.io/compose-project: variants
    kontiki.io/compose-workload: "{\"depth\":0,\"services\":{\"retried\":\"retried\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: retried
    app.kubernetes.io/part-of: variants
  name: retried
spec:
  backoffLimit: 3
  completions: 1
  parallelism: 1
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"retried\":{\"maxRetries\":3,\"restart\":\"on-failure\"}}"
        kontiki.io/compose-options: "{\"containers\":{\"retried\":{\"fill\":[\"/two\"]}},\"ownNames\":[\"retried\",\"variants-retried-1\"],\"service\":\"retried\"}"
      labels:
        app.kubernetes.io/name: retried
        app.kubernetes.io/part-of: variants
        compose-network.kontiki.io/variants-back-a07263b7: ""
        kontiki.io/compose-internal: ""
        kontiki.io/compose-together: variants
    spec:
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                kontiki.io/compose-together: variants
            topologyKey: kubernetes.io/hostname
      automountServiceAccountToken: false
      containers:
      - image: a
        imagePullPolicy: IfNotPresent
        name: retried
        securityContext:
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - mountPath: /two
          name: volume-0
      enableServiceLinks: false
      hostname: variants-retried-1
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 10
      volumes:
      - name: volume-0
        persistentVolumeClaim:
          claimName: variants-two
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"variants_back\":[\"retried\",\"variants-retried-1\"]}}"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: retried
    app.kubernetes.io/part-of: variants
  name: retried
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: retried
    app.kubernetes.io/part-of: variants
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    kontiki.io/compose-project: variants
    kontiki.io/compose-workload: "{\"depth\":0,\"services\":{\"rolling\":\"rolling\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: rolling
    app.kubernetes.io/part-of: variants
  name: rolling
spec:
  minReadySeconds: 0
  progressDeadlineSeconds: 600
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: rolling
      app.kubernetes.io/part-of: variants
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 2
    type: RollingUpdate
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"rolling\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"ownNames\":[\"rolling\",\"variants-rolling-1\"],\"service\":\"rolling\"}"
      labels:
        app.kubernetes.io/name: rolling
        app.kubernetes.io/part-of: variants
        compose-network.kontiki.io/variants-front-16752ce8: ""
    spec:
      automountServiceAccountToken: false
      containers:
      - image: a
        imagePullPolicy: IfNotPresent
        name: rolling
        securityContext:
          seccompProfile:
            type: RuntimeDefault
      enableServiceLinks: false
      hostname: variants-rolling-1
      terminationGracePeriodSeconds: 10
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"variants_front\":[\"rolling\",\"variants-rolling-1\"]}}"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: rolling
    app.kubernetes.io/part-of: variants
  name: rolling
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: rolling
    app.kubernetes.io/part-of: variants
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    kontiki.io/compose-project: variants
    kontiki.io/compose-workload: "{\"depth\":0,\"restartsWith\":[\"stateful\"],\"services\":{\"guest\":\"guest\",\"stateful\":\"stateful\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: stateful
    app.kubernetes.io/part-of: variants
  name: stateful
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: stateful
      app.kubernetes.io/part-of: variants
  strategy:
    type: Recreate
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"guest\":{\"restart\":\"no\"},\"stateful\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"containers\":{\"guest\":{\"fill\":[\"/one\"],\"groups\":[\"11\"]},\"stateful\":{\"fill\":[\"/anonymous\",\"/one\",\"/two\",\"/export\",\"/folder\"]}},\"ownNames\":[\"stateful\",\"variants-stateful-1\"],\"service\":\"stateful\"}"
      labels:
        app.kubernetes.io/name: stateful
        app.kubernetes.io/part-of: variants
        compose-network.kontiki.io/variants-back-a07263b7: ""
        kontiki.io/compose-internal: ""
        kontiki.io/compose-together: variants
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: kubernetes.io/hostname
                operator: In
                values:
                - n1
              - key: disk
                operator: NotIn
                values:
                - hdd
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                kontiki.io/compose-together: variants
            topologyKey: kubernetes.io/hostname
      automountServiceAccountToken: false
      containers:
      - image: a
        imagePullPolicy: IfNotPresent
        name: stateful
        securityContext:
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - mountPath: /anonymous
          name: volume-0
        - mountPath: /one
          name: volume-1
        - mountPath: /part
          name: volume-1
          subPath: part
        - mountPath: /two
          name: volume-2
          readOnly: true
        - mountPath: /export
          name: volume-3
        - mountPath: /folder
          name: volume-4
        - mountPath: /memory
          name: volume-5
        - mountPath: /tools
          name: volume-6
        - mountPath: /run
          name: volume-7
        - mountPath: /tmp
          name: volume-8
        - mountPath: /dev/shm
          name: volume-9
        - mountPath: /text
          name: volume-10
          readOnly: true
          subPath: content
        - mountPath: /etc/text
          name: volume-11
          readOnly: true
          subPath: content
        - mountPath: /run/secrets/home
          name: volume-12
          readOnly: true
          subPath: content
      - image: b
        imagePullPolicy: IfNotPresent
        name: guest
        securityContext:
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - mountPath: /one
          name: volume-1
      enableServiceLinks: false
      hostname: variants-stateful-1
      terminationGracePeriodSeconds: 60
      volumes:
      - name: volume-0
        persistentVolumeClaim:
          claimName: variants-stateful-anonymous-acb30fce
      - name: volume-1
        persistentVolumeClaim:
          claimName: variants-one
      - name: volume-2
        persistentVolumeClaim:
          claimName: variants-two
      - name: volume-3
        nfs:
          path: /export
          readOnly: false
          server: "192.0.2.9"
      - hostPath:
          path: /srv/folder
          type: Directory
        name: volume-4
      - emptyDir:
          medium: Memory
          sizeLimit: "2097152"
        name: volume-5
      - image:
          reference: tools
        name: volume-6
      - emptyDir:
          medium: Memory
        name: volume-7
      - emptyDir:
          medium: Memory
          sizeLimit: "1048576"
        name: volume-8
      - emptyDir:
          medium: Memory
          sizeLimit: "67108864"
        name: volume-9
      - configMap:
          items:
          - key: content
            mode: 292
            path: content
          name: variants-text
        name: volume-10
      - configMap:
          items:
          - key: content
            mode: 292
            path: content
          name: variants-text
        name: volume-11
      - name: volume-12
        secret:
          items:
          - key: content
            mode: 292
            path: content
          secretName: variants-home
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"variants_back\":[\"stateful\",\"variants-stateful-1\"]}}"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: stateful
    app.kubernetes.io/part-of: variants
  name: stateful
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: stateful
    app.kubernetes.io/part-of: variants
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    kontiki.io/compose-project: variants
    kontiki.io/compose-workload: "{\"depth\":0,\"services\":{\"surging\":\"surging\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: surging
    app.kubernetes.io/part-of: variants
  name: surging
spec:
  minReadySeconds: 5
  progressDeadlineSeconds: 605
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: surging
      app.kubernetes.io/part-of: variants
  strategy:
    rollingUpdate:
      maxSurge: 100%
      maxUnavailable: 0
    type: RollingUpdate
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"surging\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"containers\":{\"surging\":{\"fill\":[\"/cache\"]}},\"service\":\"surging\"}"
      labels:
        app.kubernetes.io/name: surging
        app.kubernetes.io/part-of: variants
        compose-network.kontiki.io/variants-front-16752ce8: ""
    spec:
      automountServiceAccountToken: false
      containers:
      - image: a
        imagePullPolicy: IfNotPresent
        name: surging
        ports:
        - containerPort: 80
          protocol: TCP
        resources:
          limits:
            cpu: 1000m
            memory: "2097152"
          requests:
            cpu: 1000m
            memory: "1048576"
        securityContext:
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - mountPath: /cache
          name: volume-0
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      volumes:
      - emptyDir: {}
        name: volume-0
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"variants_front\":[\"surging\"]}}"
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: surging
    app.kubernetes.io/part-of: variants
  name: surging
spec:
  clusterIP: None
  ports:
  - name: tcp-80
    port: 80
    protocol: TCP
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: surging
    app.kubernetes.io/part-of: variants
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-project: variants
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: surging
    app.kubernetes.io/part-of: variants
  name: surging-published
spec:
  ports:
  - name: tcp-81
    port: 81
    protocol: TCP
    targetPort: 80
  selector:
    app.kubernetes.io/name: surging
    app.kubernetes.io/part-of: variants
  type: LoadBalancer
