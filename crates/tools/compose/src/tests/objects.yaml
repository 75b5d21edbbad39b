# services.db.volumes: these paths are mounted from the node that runs the service: /srv/shop/init
# services.api.tmpfs: the files in a tmpfs stay when the container restarts. They are only removed when the container is replaced.
# services.web.logging is ignored: output goes to the node's rotated log, which `kontiki compose logs` shows
# services.web.deploy.update_config: an update stops the old container before it starts the new one, because both need the same ports of their node
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: shop
  name: shop-data
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: "5368709120"
---
apiVersion: v1
data:
  content: |
    server { location / { proxy_pass http://api:8000; } }
kind: ConfigMap
metadata:
  annotations:
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: shop
  name: shop-nginx
---
apiVersion: v1
data:
  content: Y29ycmVjdCBob3JzZQ==
kind: Secret
metadata:
  annotations:
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: shop
  name: shop-password
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: shop
  name: shop-from-shop-default-ea80c79a
spec:
  ingress:
  - from:
    - podSelector:
        matchLabels:
          compose-network.kontiki.io/shop-default-4aececf0: ""
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: kontiki-proxy
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: shop
      compose-network.kontiki.io/shop-default-4aececf0: ""
  policyTypes:
  - Ingress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: shop
  name: shop-from-shop-front-840c38a8
spec:
  ingress:
  - from:
    - podSelector:
        matchLabels:
          compose-network.kontiki.io/shop-front-309e68ba: ""
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: kontiki-proxy
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: shop
      compose-network.kontiki.io/shop-front-309e68ba: ""
  policyTypes:
  - Ingress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
  name: shop-web-published-a37869d1
spec:
  ingress:
  - ports:
    - port: 443
      protocol: TCP
    - port: 80
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/name: web
      app.kubernetes.io/part-of: shop
  policyTypes:
  - Ingress
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    kontiki.io/compose-project: shop
    kontiki.io/compose-workload: "{\"depth\":0,\"services\":{\"db\":\"db\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: db
    app.kubernetes.io/part-of: shop
  name: db
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: db
      app.kubernetes.io/part-of: shop
  strategy:
    type: Recreate
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"db\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"containers\":{\"db\":{\"fill\":[\"/var/lib/postgresql/data\"]}},\"ownNames\":[\"db\",\"shop-db-1\"],\"service\":\"db\"}"
      labels:
        app.kubernetes.io/name: db
        app.kubernetes.io/part-of: shop
        compose-network.kontiki.io/shop-default-4aececf0: ""
    spec:
      automountServiceAccountToken: false
      containers:
      - image: postgres:17
        imagePullPolicy: IfNotPresent
        name: db
        readinessProbe:
          exec:
            command:
            - pg_isready
          failureThreshold: 3
          periodSeconds: 30
          timeoutSeconds: 30
        securityContext:
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - mountPath: /var/lib/postgresql/data
          name: volume-0
        - mountPath: /docker-entrypoint-initdb.d
          name: volume-1
          readOnly: true
      enableServiceLinks: false
      hostname: shop-db-1
      terminationGracePeriodSeconds: 10
      volumes:
      - name: volume-0
        persistentVolumeClaim:
          claimName: shop-data
      - hostPath:
          path: /srv/shop/init
        name: volume-1
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"shop_default\":[\"db\",\"shop-db-1\"]}}"
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: db
    app.kubernetes.io/part-of: shop
  name: db
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: db
    app.kubernetes.io/part-of: shop
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    kontiki.io/compose-project: shop
    kontiki.io/compose-workload: "{\"after\":[{\"condition\":\"started\",\"isRequired\":true,\"service\":\"db\"}],\"depth\":1,\"services\":{\"migrate\":\"migrate\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: migrate
    app.kubernetes.io/part-of: shop
  name: migrate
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
        kontiki.io/compose-lifecycle: "{\"migrate\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"ownNames\":[\"migrate\",\"shop-migrate-1\"],\"service\":\"migrate\"}"
      labels:
        app.kubernetes.io/name: migrate
        app.kubernetes.io/part-of: shop
        compose-network.kontiki.io/shop-default-4aececf0: ""
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - migrate
        image: shop-api
        imagePullPolicy: IfNotPresent
        name: migrate
        securityContext:
          seccompProfile:
            type: RuntimeDefault
      enableServiceLinks: false
      hostname: shop-migrate-1
      restartPolicy: Never
      terminationGracePeriodSeconds: 10
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"shop_default\":[\"migrate\",\"shop-migrate-1\"]}}"
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: migrate
    app.kubernetes.io/part-of: shop
  name: migrate
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: migrate
    app.kubernetes.io/part-of: shop
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    kontiki.io/compose-project: shop
    kontiki.io/compose-workload: "{\"after\":[{\"condition\":\"completed\",\"isRequired\":true,\"service\":\"migrate\"}],\"depth\":2,\"services\":{\"api\":\"api\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: api
    app.kubernetes.io/part-of: shop
  name: api
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: api
      app.kubernetes.io/part-of: shop
  strategy:
    type: Recreate
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"api\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"ownNames\":[\"api\",\"shop-api-1\"],\"service\":\"api\"}"
      labels:
        app.kubernetes.io/name: api
        app.kubernetes.io/part-of: shop
        compose-network.kontiki.io/shop-default-4aececf0: ""
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - serve
        - $$(HOST)
        command:
        - /bin/api
        - --verbose
        - two words
        env:
        - name: DATABASE_URL
          value: postgres://db/shop
        - name: WORKERS
          value: "4"
        image: shop-api
        imagePullPolicy: IfNotPresent
        name: api
        ports:
        - containerPort: 8000
          protocol: TCP
        readinessProbe:
          exec:
            command:
            - /bin/sh
            - -c
            - curl -f http://localhost:8000/health
          failureThreshold: 5
          periodSeconds: 10
          timeoutSeconds: 2
        securityContext:
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsGroup: 1000
          runAsUser: 1000
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - mountPath: /tmp
          name: volume-0
        - mountPath: /run/secrets/password
          name: volume-1
          readOnly: true
          subPath: content
      enableServiceLinks: false
      hostname: shop-api-1
      terminationGracePeriodSeconds: 60
      volumes:
      - emptyDir:
          medium: Memory
          sizeLimit: "16777216"
        name: volume-0
      - name: volume-1
        secret:
          items:
          - key: content
            mode: 292
            path: content
          secretName: shop-password
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"shop_default\":[\"api\",\"shop-api-1\"]}}"
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: api
    app.kubernetes.io/part-of: shop
  name: api
spec:
  clusterIP: None
  ports:
  - name: tcp-8000
    port: 8000
    protocol: TCP
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: api
    app.kubernetes.io/part-of: shop
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    kontiki.io/compose-project: shop
    kontiki.io/compose-workload: "{\"after\":[{\"condition\":\"healthy\",\"isRequired\":true,\"service\":\"api\"}],\"depth\":3,\"services\":{\"web\":\"web\"}}"
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
  name: web
spec:
  minReadySeconds: 0
  progressDeadlineSeconds: 600
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: web
      app.kubernetes.io/part-of: shop
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
    type: RollingUpdate
  template:
    metadata:
      annotations:
        kontiki.io/compose-lifecycle: "{\"web\":{\"restart\":\"no\"}}"
        kontiki.io/compose-options: "{\"service\":\"web\"}"
      labels:
        app.kubernetes.io/name: web
        app.kubernetes.io/part-of: shop
        compose-network.kontiki.io/shop-front-309e68ba: ""
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: disk
                operator: In
                values:
                - ssd
      automountServiceAccountToken: false
      containers:
      - image: nginx:1.27
        imagePullPolicy: IfNotPresent
        name: web
        ports:
        - containerPort: 9090
          hostIP: "127.0.0.1"
          hostPort: 9090
          protocol: TCP
        - containerPort: 80
          protocol: TCP
        - containerPort: 443
          protocol: TCP
        resources:
          limits:
            cpu: 500m
            memory: "67108864"
          requests:
            cpu: 0m
            memory: "33554432"
        securityContext:
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - mountPath: /etc/nginx/conf.d/default.conf
          name: volume-0
          readOnly: true
          subPath: content
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      volumes:
      - configMap:
          items:
          - key: content
            mode: 292
            path: content
          name: shop-nginx
        name: volume-0
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-networks: "{\"names\":{\"shop_front\":[\"web\"]}}"
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
  name: web
spec:
  clusterIP: None
  ports:
  - name: tcp-80
    port: 80
    protocol: TCP
  - name: tcp-443
    port: 443
    protocol: TCP
  - name: tcp-9090
    port: 9090
    protocol: TCP
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    kontiki.io/compose-project: shop
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
  name: web-published
spec:
  ports:
  - name: tcp-8080
    port: 8080
    protocol: TCP
    targetPort: 80
  - name: tcp-8443
    port: 8443
    protocol: TCP
    targetPort: 443
  selector:
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
  type: LoadBalancer
