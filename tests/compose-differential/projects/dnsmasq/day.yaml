subject: dns
listens: {dns: 53}
names: {mirror: 7}
requests:
  # A query for the TXT record of edit.test.
  record: {port: 8105, udp: true, send: "\0\x01\x01\0\0\x01\0\0\0\0\0\0\x04edit\x04test\0\0\x10\0\x01"}
  address: {port: 8115, udp: true, send: who}
commands:
  exec mirror sh -c 'nslookup -type=txt edit.test dns | grep text': 0
expected:
  record from *: edit test {edit} {version}
  address from localhost: <machine>
  address from the LAN: <neighbour>
expected_without_subject:
  record from *: no answer
allowed:
  - fact: "* from localhost"
    kontiki: no answer
    note: do not answer at localhost
