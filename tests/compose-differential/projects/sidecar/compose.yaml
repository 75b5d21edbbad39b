# An API in the network namespace of the nginx that publishes it.
services:
  gateway:
    image: example.test/servers:12
    command: nginx -e stderr -c /nginx.conf
    volumes: [./nginx.conf:/nginx.conf:ro]
    extra_hosts: ["api:127.0.0.1"]
    ports: ["8109:80"]
  sidecar:
    build: {context: ., args: {BASE: example.test/servers:12}}
    command: python3.11 /app/api.py
    environment: {EDIT: first-edit}
    network_mode: service:gateway
  client:
    image: example.test/servers:12
    init: true
    command: sleep 1d
