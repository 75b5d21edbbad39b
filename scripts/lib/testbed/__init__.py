"""The code that the Python suites in tests/ share. scripts/lib/namespaces.sh puts this package on PYTHONPATH.

    commands     runs programs and kubectl, and defines `Failure`
    waiting      polls until a condition holds
    cluster      installs Kontiki on the machines of scripts/lib/machines.sh, and runs commands on them
    servers      boots such machines, and injects faults into them
    disks        gives these machines disks that lose unsynced writes in a power cut
    local        starts Docker Engine and `kontiki up` directly in a suite's namespaces, for the comparisons
    kubeconfig   reads a cluster's address and credentials, for direct requests to the API
    inbox        receives a cluster's notifications
    page         reads the commands on a page of the manual
    postgres     checks a copy of PostgreSQL's data directory

The suites in tests/scenarios and tests/clients also run against other clusters, and do not use this package.
"""
