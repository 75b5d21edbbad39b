apiVersion: apps/v1
kind: Deployment
metadata:
  name: tilt-example
spec:
  selector:
    matchLabels: {app: tilt-example}
  template:
    metadata:
      labels: {app: tilt-example}
    spec:
      # httpd ignores SIGTERM as the first process of a container.
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: tilt-example
        readinessProbe:
          httpGet: {path: /, port: 8080}
          periodSeconds: 1
