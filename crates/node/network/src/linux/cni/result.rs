//! The result of the built-in plugin, from which chained plugins learn a pod's links and addresses.

use std::net::IpAddr;
use std::path::Path;

use serde_json::{Value, json};

use super::failed;
use crate::Result;
use crate::linux::links::hardware_address;
use crate::linux::namespace::{POD_LINK, Plan};

pub fn describe(plan: &Plan, namespace: &Path, version: &str) -> Result<Value> {
    let names_family = match version {
        "0.3.0" | "0.3.1" | "0.4.0" => true,
        "1.0.0" => false,
        _ => {
            return Err(failed(format!("invalid cniVersion {version:?}: expected 0.3.0 to 1.0.0")));
        }
    };
    let ipv4 = (IpAddr::from(plan.address), IpAddr::from(plan.gateway));
    let ipv6 = plan.ipv6.map(|(address, gateway)| (address.into(), gateway.into()));
    let mut ips = Vec::new();
    let mut routes = Vec::new();
    for (address, gateway) in std::iter::once(ipv4).chain(ipv6) {
        let (family, bits, all) =
            if address.is_ipv4() { ("4", 32, "0.0.0.0/0") } else { ("6", 128, "::/0") };
        let mut ip =
            json!({"interface": 1, "address": format!("{address}/{bits}"), "gateway": gateway});
        if names_family {
            ip["version"] = family.into();
        }
        ips.push(ip);
        routes.extend([
            json!({"dst": format!("{gateway}/{bits}")}),
            json!({"dst": all, "gw": gateway}),
        ]);
    }
    let mac: Vec<_> = hardware_address(plan.address).iter().map(|it| format!("{it:02x}")).collect();
    let interfaces = json!([
        {"name": plan.host_link},
        {"name": POD_LINK, "mac": mac.join(":"), "sandbox": namespace.to_string_lossy()},
    ]);
    Ok(json!({"cniVersion": version, "interfaces": interfaces, "ips": ips, "routes": routes}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_has_both_families_in_the_requested_version() {
        let plan = Plan {
            host_link: "ktp0".into(),
            address: [10, 244, 1, 2].into(),
            gateway: [10, 244, 1, 1].into(),
            ipv6: Some(("fd00::2".parse().unwrap(), "fd00::1".parse().unwrap())),
            mtu: 1500,
            has_ipv6_loopback: true,
        };
        let result = |version| describe(&plan, Path::new("/ns"), version);
        let expected = json!({
            "cniVersion": "1.0.0",
            "interfaces": [
                {"name": "ktp0"},
                {"name": "eth0", "mac": "0a:58:0a:f4:01:02", "sandbox": "/ns"},
            ],
            "ips": [
                {"interface": 1, "address": "10.244.1.2/32", "gateway": "10.244.1.1"},
                {"interface": 1, "address": "fd00::2/128", "gateway": "fd00::1"},
            ],
            "routes": [
                {"dst": "10.244.1.1/32"}, {"dst": "0.0.0.0/0", "gw": "10.244.1.1"},
                {"dst": "fd00::1/128"}, {"dst": "::/0", "gw": "fd00::1"},
            ],
        });
        assert_eq!(result("1.0.0").unwrap(), expected);
        assert_eq!(result("0.3.1").unwrap()["ips"][1]["version"], "6");
        assert!(result("0.2.0").unwrap_err().to_string().contains("expected 0.3.0 to 1.0.0"));
    }
}
