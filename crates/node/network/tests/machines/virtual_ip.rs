//! Tests of the checks that a machine makes before it takes a virtual IP.

use std::net::Ipv4Addr;
use std::time::Duration;

use kontiki_network::linux::virtual_ip::{Arp, Heard, VirtualIp, is_disconnected};

use crate::cluster::Switch;
use crate::{Machine, ip};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
const LIFETIME: Duration = Duration::from_secs(60);

fn until<T>(mut find: impl FnMut() -> Option<T>) -> T {
    for _ in 0..3000 {
        if let Some(found) = find() {
            return found;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("timed out");
}

/// Waits for the carrier, which the kernel reports with a delay.
fn open(machine: &Machine) -> (VirtualIp, Arp) {
    let opening = machine.run(|| {
        let located = until(|| VirtualIp::locate(ADDRESS).ok());
        let arp = Arp::open(&located).unwrap();
        (located, arp)
    });
    opening.join().unwrap()
}

#[test]
fn link_without_a_carrier_gets_no_virtual_ip() {
    let [machine, router] = ["cable", "far"].map(Machine::new);
    machine.connect(&router, "192.0.2");
    let is_cut = || is_disconnected([192, 0, 2, 2].into()).unwrap();
    open(&machine);
    assert!(!machine.run(is_cut).join().unwrap());
    router.output("ip link set to-cable down");
    let error =
        machine.run(|| until(|| VirtualIp::locate(ADDRESS).err())).join().unwrap().to_string();
    assert!(error.contains("eth0 is down or has no carrier"), "{error}");
    assert!(machine.run(is_cut).join().unwrap());
}

#[test]
fn probe_finds_another_user_of_the_address_but_not_this_machine() {
    let switch = Switch::new("arp");
    let [first, second] = [1, 2].map(|n| switch.machine(n));
    first.output("ip address add 192.0.2.100/32 dev eth0");
    let [(at_first, first_arp), (at_second, second_arp)] = [&first, &second].map(open);
    let user = until(|| {
        second_arp.probe(&at_second).unwrap();
        second_arp.receive(&at_second).unwrap().claimed_by
    });
    let links = first.output("ip link");
    assert!(links.contains(&format!("link/ether {user} ")), "{links}");

    // The switch returns the first machine's own frames to it, before the second one's probe.
    let switch = first.0.strip_suffix('1').unwrap();
    ip(&format!("-n {switch} link set port1 type bridge_slave hairpin on"));
    first_arp.receive(&at_first).unwrap();
    first_arp.announce(&at_first).unwrap();
    let heard = until(|| {
        second_arp.probe(&at_second).unwrap();
        Some(first_arp.receive(&at_first).unwrap()).filter(|it| *it != Heard::default())
    });
    assert_eq!((heard.claimed_by, heard.has_probe), (None, true));
}

#[test]
fn address_that_somebody_else_has_configured_is_recognized() {
    let switch = Switch::new("own");
    let machine = switch.machine(1);
    let is_configured = |holds: bool| {
        let (located, _) = open(&machine);
        let checking = machine.run(move || {
            tokio::runtime::Runtime::new().unwrap().block_on(async {
                if holds {
                    located.hold(LIFETIME).await.unwrap();
                }
                let located = VirtualIp::locate(ADDRESS).unwrap();
                located.is_configured(LIFETIME).await.unwrap()
            })
        });
        checking.join().unwrap()
    };
    assert!(!is_configured(true));
    machine.output("ip address delete 192.0.2.100/32 dev eth0");
    machine.output("ip address add 192.0.2.100/32 dev eth0");
    assert!(is_configured(false));
}
