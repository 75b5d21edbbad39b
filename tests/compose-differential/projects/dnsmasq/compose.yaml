# dnsmasq over UDP, and a UDP server that answers with its client's address.
services:
  dns:
    build: {context: ., args: {BASE: example.test/servers:12}}
    command: [sh, -c, "exec dnsmasq --keep-in-foreground --no-resolv --pid-file --txt-record=edit.test,$$EDIT,$$(cat /app/version)"]
    environment: {EDIT: first-edit}
    ports: ["8105:53/udp", "8105:53/tcp"]
  mirror:
    image: example.test/servers:12
    # As the first process, Python ignores SIGTERM, so `stop` has to kill it.
    stop_grace_period: 1s
    command:
      - python3.11
      - -c
      - |
        import socket
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind(("", 7))
        while True:
            _, client = server.recvfrom(99)
            server.sendto(client[0].encode(), client)
    ports: ["8115:7/udp"]
