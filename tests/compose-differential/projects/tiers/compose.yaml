# Three tiers on two networks, of which one is internal, and two services that share none with them.
services:
  proxy:
    image: example.test/servers:12
    command: nginx -e stderr -c /nginx.conf
    volumes: [./nginx.conf:/nginx.conf:ro]
    networks: [front]
    ports: ["8107:80"]
    depends_on: [api]
  api:
    build: {context: ., args: {BASE: example.test/servers:12}}
    command: python3.11 /app/api.py
    environment: {EDIT: first-edit}
    networks: [front, back]
    depends_on: [store]
  store:
    image: example.test/servers:12
    command: redis-server --protected-mode no --save ""
    networks: [back]
  reports:
    image: example.test/servers:12
    init: true
    command: httpd -f -p 8000
    networks: [office]
  batch:
    image: example.test/servers:12
    init: true
    command: sleep 1d
    network_mode: none
networks:
  front:
  back: {internal: true}
  office:
