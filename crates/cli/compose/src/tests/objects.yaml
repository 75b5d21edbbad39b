# services.db.volumes: /srv/shop/init is mounted from the pod's node
# services.web.ports: a port on 127.0.0.1 is not published; use `kubectl port-forward` to reach it
# services.web.networks is ignored: all services of a project can reach each other
# services.web.logging is ignored
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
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
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/part-of: shop
  name: shop-password
---
apiVersion: apps/v1
kind: Deployment
metadata:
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
      labels:
        app.kubernetes.io/name: db
        app.kubernetes.io/part-of: shop
    spec:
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
        volumeMounts:
        - mountPath: /var/lib/postgresql/data
          name: data
        - mountPath: /docker-entrypoint-initdb.d
          name: host-1
          readOnly: true
      volumes:
      - name: data
        persistentVolumeClaim:
          claimName: shop-data
      - hostPath:
          path: /srv/shop/init
        name: host-1
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: db
    app.kubernetes.io/part-of: shop
  name: db
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: db
    app.kubernetes.io/part-of: shop
---
apiVersion: batch/v1
kind: Job
metadata:
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: migrate
    app.kubernetes.io/part-of: shop
  name: migrate
spec:
  backoffLimit: 0
  completions: 1
  parallelism: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/name: migrate
        app.kubernetes.io/part-of: shop
    spec:
      containers:
      - args:
        - migrate
        image: shop-api
        imagePullPolicy: IfNotPresent
        name: migrate
      restartPolicy: Never
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: migrate
    app.kubernetes.io/part-of: shop
  name: migrate
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: migrate
    app.kubernetes.io/part-of: shop
---
apiVersion: apps/v1
kind: Deployment
metadata:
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
  template:
    metadata:
      labels:
        app.kubernetes.io/name: api
        app.kubernetes.io/part-of: shop
    spec:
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
        volumeMounts:
        - mountPath: /tmp
          name: memory-0
        - mountPath: /run/secrets/password
          name: secrets-1
          readOnly: true
          subPath: content
      terminationGracePeriodSeconds: 60
      volumes:
      - emptyDir:
          medium: Memory
          sizeLimit: "16777216"
        name: memory-0
      - name: secrets-1
        secret:
          items:
          - key: content
            path: content
          secretName: shop-password
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: api
    app.kubernetes.io/part-of: shop
  name: api
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: api
    app.kubernetes.io/part-of: shop
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
  name: web
spec:
  minReadySeconds: 0
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: web
      app.kubernetes.io/part-of: shop
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: web
        app.kubernetes.io/part-of: shop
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
      containers:
      - image: nginx:1.27
        imagePullPolicy: IfNotPresent
        name: web
        ports:
        - containerPort: 80
          protocol: TCP
        - containerPort: 443
          protocol: TCP
        - containerPort: 9090
          protocol: TCP
        resources:
          limits:
            cpu: "0.50"
            memory: "67108864"
          requests:
            memory: "33554432"
        volumeMounts:
        - mountPath: /etc/nginx/conf.d/default.conf
          name: configs-0
          readOnly: true
          subPath: content
      volumes:
      - configMap:
          items:
          - key: content
            path: content
          name: shop-nginx
        name: configs-0
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/managed-by: kontiki-compose
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
  name: web
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: web
    app.kubernetes.io/part-of: shop
---
apiVersion: v1
kind: Service
metadata:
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
