# HAProxy, which finds three replicas in DNS with a resolver of its own.
services:
  api:
    build: {context: ., args: {BASE: example.test/servers:12}}
    command: python3.11 /app/api.py
    environment: {EDIT: first-edit}
    deploy: {replicas: 3}
  balancer:
    image: example.test/servers:12
    command: haproxy -f /haproxy.cfg
    stop_signal: SIGUSR1
    volumes: [./haproxy.cfg:/haproxy.cfg:ro]
    ports: ["8104:80"]
    depends_on: [api]
