# The sample: six pods of a small web server behind a Service, and a CronJob of the same image.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sample
  labels: {app: sample}
spec:
  replicas: 6
  selector:
    matchLabels: {app: sample}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 0, maxSurge: 2}
  template:
    metadata:
      labels: {app: sample}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: web
        image: kontiki-sample:v1
        ports:
        - {name: http, containerPort: 8080}
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        resources:
          requests: {cpu: 10m, memory: 8Mi}
          limits: {memory: 64Mi}
        readinessProbe:
          httpGet: {path: /healthz, port: http}
          periodSeconds: 1
        livenessProbe:
          httpGet: {path: /healthz, port: http}
          periodSeconds: 10
---
apiVersion: v1
kind: Service
metadata:
  name: sample
spec:
  type: NodePort
  selector: {app: sample}
  ports:
  - {name: http, port: 80, targetPort: http, nodePort: 30080}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: sample-minute
spec:
  schedule: "* * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        spec:
          restartPolicy: Never
          containers:
          - name: once
            image: kontiki-sample:v1
            args: ["--once"]
