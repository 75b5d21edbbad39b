# memcached under several names, at a port that another program has at first, and at one that is only for localhost.
services:
  cache:
    build: {context: ., args: {BASE: example.test/servers:12}}
    command: memcached
    user: nobody
    container_name: shop_cache
    environment: {EDIT: first-edit}
    networks:
      default: {aliases: [sessions, cache.internal]}
    ports: ["8106:11211", "127.0.0.1:8116:11211"]
    healthcheck: {test: "echo quit | nc 127.0.0.1 11211", interval: 1s, retries: 100}
  client:
    image: example.test/servers:12
    init: true
    command: sleep 1d
    links: ["cache:linked"]
    depends_on:
      cache: {condition: service_healthy, restart: true}
