# The known differences from kube-apiserver. `match` is searched in the line that the test prints for a difference:
# KIND | REQUEST | ASPECT PATH: reference VALUE, Kontiki VALUE

# Differences that come from the set-up, from an older reference, or from a feature of Kontiki. They do not count.
excused:
  - why: Kontiki has a default StorageClass and a default IngressClass
    match: '^(PersistentVolumeClaim|Ingress) .*(storageClassName|ingressClassName): reference "\(absent\)"'
  - why: Kontiki warns about Ingresses that it cannot serve
    match: '^Ingress .* warning .*: reference false'
  - why: Kontiki refuses externalIPs by default
    match: 'external IPs is denied'
  - why: the two administrators are different users
    match: '^CertificateSigningRequest .*(spec\.(username|uid|groups|extra)|cells\.Requestor)'

# Differences that count towards the limits.
counted:
  - why: a dry run of upstream accepts a node port outside the range, which the real request does not
    match: '^Service .*reference "accepted", Kontiki .*not in the valid range'
