subject: sidecar
listens: {gateway: 80, sidecar: 8000}
requests:
  page: {port: 8109}
expected:
  page from the LAN: 200 {edit} version {version} at <loopback> for <loopback> on behalf of <neighbour>
  "client: name gateway": connects
  "client: address of sidecar": connects
expected_without_subject:
  page from *: 503 upstream is down
allowed:
  - fact: "gateway: container"
    kontiki: new
    note: is scaled and replaced with it
  - fact: "gateway: files in /tmp"
    kontiki: "*"
    note: is scaled and replaced with it
