//! Tests that pods reach the cluster's DNS at Docker's address, 127.0.0.11.

use std::net::{Ipv4Addr, SocketAddr};

use super::*;

const RESOLVER: (Ipv4Addr, u16) = (Ipv4Addr::new(127, 0, 0, 11), 53);
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 1);
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn queries_reach_the_server_from_the_pods_address_without_an_agent() {
    let [machine, pod, other] = ["dns", "asks", "plain"].map(Machine::new);
    let processes = [&pod, &other].map(process);
    let attachment = |host: u8, process: &Child, loopback_resolver| PodAttachment {
        pod_uid: format!("pod-{host}"),
        address: Some([10, 244, 1, host].into()),
        pid: process.id(),
        loopback_resolver,
        ..PodAttachment::default()
    };
    let pods =
        vec![attachment(2, &processes[0], Some(GATEWAY)), attachment(3, &processes[1], None)];
    // Connect the pods twice. The second time simulates a restarted agent.
    for pods in [pods.clone(), pods] {
        machine.run(move || connect(pods)).join().unwrap();
    }
    let serve = || (UdpSocket::bind((GATEWAY, 53)), TcpListener::bind((GATEWAY, 53)));
    let (datagrams, streams) = machine.run(serve).join().unwrap();
    let datagrams = datagrams.unwrap();
    let streams = streams.unwrap();

    let client = pod.run(|| UdpSocket::bind(("0.0.0.0", 0))).join().unwrap().unwrap();
    for socket in [&client, &datagrams] {
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
    client.send_to(b"query", RESOLVER).unwrap();
    let (_, from) = datagrams.recv_from(&mut [0; 8]).unwrap();
    assert_eq!(from.ip().to_string(), "10.244.1.2");
    datagrams.send_to(b"answer", from).unwrap();
    assert_eq!(client.recv_from(&mut [0; 8]).unwrap().1, SocketAddr::from(RESOLVER));

    let dial = || TcpStream::connect_timeout(&RESOLVER.into(), TIMEOUT);
    let _stream = pod.run(dial).join().unwrap().unwrap();
    assert_eq!(streams.accept().unwrap().1.ip(), from.ip());
    assert!(other.run(dial).join().unwrap().is_err());
    assert_eq!(pod.output("cat /proc/sys/net/ipv4/conf/eth0/route_localnet").trim(), "0");
    assert!(!machine.output("nft list tables").contains("kontiki_resolver"));
}
