"""Behaviour that Kubernetes' conformance tests got since 1.21, shown on a running cluster: `scripts/scenarios` starts one.

KUBECONFIG=... python3 tests/scenarios [WORD...] runs the scenarios whose names contain a word; all without one. They need
the package `kubernetes`, kubectl, and the sample's and busybox's images on the nodes.
"""

import importlib
import sys

import support

AREAS = (
    "cron_jobs", "jobs", "workloads", "scheduling", "pods", "resize", "services", "namespaces", "access", "kinds", "api",
    "recent",
)

for area in AREAS:
    importlib.import_module(area)
sys.exit(0 if support.run_all(sys.argv[1:]) else 1)
