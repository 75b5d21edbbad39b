# Every part of the Compose specification that becomes something, and some that don't.
name: shop

x-logging: &logging
  driver: json-file

services:
  web:
    image: nginx:${NGINX_VERSION:-1.27}
    ports:
      - "8080:80"
      - "127.0.0.1:9090:9090"
      - target: 443
        published: "8443"
    depends_on:
      api:
        condition: service_healthy
    configs:
      - source: nginx
        target: /etc/nginx/conf.d/default.conf
    logging: *logging
    networks: [front]
    deploy:
      replicas: 2
      resources:
        limits: {cpus: "0.50", memory: 64M}
        reservations: {memory: 32M}
      update_config: {parallelism: 1, order: start-first}
      placement:
        constraints: ["node.labels.disk == ssd"]

  api:
    build: ./api
    entrypoint: /bin/api --verbose "two words"
    command: ["serve", "$$(HOST)"]
    environment:
      DATABASE_URL: postgres://db/shop
      WORKERS: 4
    expose: [8000]
    user: "1000:1000"
    read_only: true
    tmpfs: /tmp:size=16m
    cap_drop: [ALL]
    secrets: [password]
    healthcheck:
      test: curl -f http://localhost:8000/health
      interval: 10s
      timeout: 2s
      retries: 5
    depends_on:
      migrate:
        condition: service_completed_successfully
    stop_grace_period: 1m

  migrate:
    image: shop-api
    command: migrate
    depends_on: [db]

  db:
    image: postgres:17
    volumes:
      - data:/var/lib/postgresql/data
      - /srv/shop/init:/docker-entrypoint-initdb.d:ro
    healthcheck:
      test: ["CMD", "pg_isready"]

  debug:
    image: busybox
    profiles: [debug]

volumes:
  data:
    x-size: 5g

networks:
  front:

configs:
  nginx:
    content: |
      server { location / { proxy_pass http://api:8000; } }

secrets:
  password:
    environment: SHOP_PASSWORD
