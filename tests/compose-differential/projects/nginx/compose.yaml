# nginx in front of a Python API. It resolves the API's name only once, at its start.
services:
  api:
    build: {context: ., args: {BASE: example.test/servers:12}}
    command: python3.11 /app/api.py
    environment: {EDIT: first-edit}
    volumes: [uploads:/uploads]
  web:
    image: example.test/servers:12
    command: nginx -e stderr -c /nginx.conf
    configs: [nginx.conf]
    ports: ["8101:80"]
    depends_on: [api]
configs:
  nginx.conf: {file: nginx.conf}
volumes:
  uploads:
