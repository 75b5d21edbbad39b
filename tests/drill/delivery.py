"""Outages that keep the leader from sending: a lost quorum, and a leader without a route to the receiver."""

import time

from objects import deployment
from outage import Outage
from testbed.cluster import NET, SERVERS, Cluster
from testbed.waiting import retry_until

# Shorter than the minute after which a replica reports that it cannot reach a quorum.
SHORT_LOSS_S = 20


def systemctl(cluster: Cluster, verb: str, machines: list[str]) -> None:
    for machine in machines:
        cluster.as_root(machine, f"systemctl {verb} kontiki@server.service")


def start_replicas(cluster: Cluster, machines: list[str]) -> None:
    systemctl(cluster, "restart", machines)
    retry_until("the replicas are back", lambda: "3 of 3 up" in cluster.sh("kontiki status"))


def lose_quorum_briefly(cluster: Cluster) -> None:
    """Restarts the whole control plane, with one replica ahead of the others. This must give no message."""
    systemctl(cluster, "stop", SERVERS)
    systemctl(cluster, "restart", SERVERS[:1])
    time.sleep(SHORT_LOSS_S)
    start_replicas(cluster, SERVERS[1:])


def quorum(cluster: Cluster) -> list[Outage]:
    lose_quorum_briefly(cluster)
    survivor = next(it for it in SERVERS if it != cluster.leader())
    victims = [it for it in SERVERS if it != survivor]
    return [
        Outage(
            "two of three replicas die",
            "QuorumUnreachable",
            f"store:replica/{survivor}",
            f"Start {', '.join(victims)}",
            lambda: systemctl(cluster, "stop", victims),
            lambda: start_replicas(cluster, victims),
        )
    ]


def route(cluster: Cluster) -> list[Outage]:
    """An application breaks while the leader cannot reach the receiver, so another replica has to deliver the message."""
    leader = cluster.leader()
    # Only for TCP, because an earlier wave has left a name server at the receiver's address.
    rule = f"to {NET}.1 ipproto tcp unreachable"

    def cause() -> None:
        cluster.as_root(leader, f"ip rule add {rule}")
        cluster.apply("relayed", deployment("exit 1"))

    def mend() -> None:
        assert cluster.leader() == leader, "the leader has changed, so no relay was needed"
        cluster.as_root(leader, f"ip rule delete {rule}")
        cluster.apply("relayed", deployment())

    return [Outage("the leader loses its route to the receiver", "CrashLoop", "deployment/relayed/web", "web", cause, mend)]
