# Redis with a worker that reconnects. As in Redis' own image, /data is a VOLUME that the file does not mount.
services:
  queue:
    build: {context: ., args: {BASE: example.test/servers:12}}
    command: redis-server --protected-mode no --dir /data --appendonly yes
    environment: {EDIT: first-edit}
    ports: ["8103:6379"]
  worker:
    image: example.test/servers:12
    init: true
    restart: unless-stopped
    command:
      - sh
      - -c
      - |
        while :; do
          job=$$(timeout 3 redis-cli -h queue blpop jobs 1) || sleep 0.2
          [ -z "$$job" ] || redis-cli -h queue rpush results finished
        done
    depends_on: [queue]
