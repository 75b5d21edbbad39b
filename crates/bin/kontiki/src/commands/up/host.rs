//! The flags of `kontiki up` that override the detected settings of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Result, bail};
use kontiki_local::settings::HostSettings;
use kontiki_network::MTU_RANGE;
use kontiki_network::linux::host::has_address;

/// The cluster remembers each value until it is given again.
#[derive(Debug, Default, clap::Args)]
#[command(
    next_help_heading = "Override detected values (kept for later starts; `auto` resets one)"
)]
pub struct HostArgs {
    /// Address of the nodes [default: that of the default route, followed when it changes]
    #[arg(long, value_name = "IP", conflicts_with = "node_interface")]
    node_address: Option<OrAuto<Ipv4Addr>>,
    /// IPv6 address of the nodes [default: detected like --node-address]
    #[arg(long, value_name = "IP")]
    node_ipv6_address: Option<OrAuto<Ipv6Addr>>,
    /// Interface whose addresses the nodes use and follow
    #[arg(long, value_name = "NAME")]
    node_interface: Option<OrAuto<String>>,
    /// Address of this machine at which pods reach the API [default: that of Docker's bridge; with
    /// the built-in runtime and no such bridge, that of the default route]
    #[arg(long, value_name = "IP")]
    pod_api_address: Option<OrAuto<Ipv4Addr>>,
    /// MTU of pods [default: that of the machine's link]
    #[arg(long, value_name = "BYTES")]
    mtu: Option<OrAuto<u32>>,
    /// File with the resolvers and search domains for pods; "" for none [default: the machine's]
    #[arg(long, value_name = "FILE")]
    resolv_conf: Option<OrAuto<PathBuf>>,
}

/// A value, or `None` for the word `auto`.
#[derive(Debug, Clone)]
struct OrAuto<T>(Option<T>);

impl<T: FromStr> FromStr for OrAuto<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        (text != "auto").then(|| text.parse()).transpose().map(Self)
    }
}

impl HostArgs {
    /// Fails for the flags that name addresses of this machine, which nodes in containers do not
    /// have.
    pub fn check_for_containers(&self) -> Result<()> {
        fn is_set<T>(flag: &Option<OrAuto<T>>) -> bool {
            matches!(flag, Some(OrAuto(Some(_))))
        }
        let flags = [
            ("node-address", is_set(&self.node_address)),
            ("node-ipv6-address", is_set(&self.node_ipv6_address)),
            ("node-interface", is_set(&self.node_interface)),
            ("pod-api-address", is_set(&self.pod_api_address)),
        ];
        if let Some((flag, _)) = flags.iter().find(|(_, is_set)| *is_set) {
            bail!("cannot use --{flag}: nodes in containers have a network of their own");
        }
        Ok(())
    }

    /// The remembered settings with the changes that the flags ask for.
    pub fn apply_to(&self, old: &HostSettings) -> HostSettings {
        fn merge<T: Clone>(flag: &Option<OrAuto<T>>, old: &Option<T>) -> Option<T> {
            flag.as_ref().map_or(old, |flag| &flag.0).clone()
        }
        // An address and an interface exclude each other, so a flag for one clears the other.
        let mut old = old.clone();
        if matches!(self.node_address, Some(OrAuto(Some(_)))) {
            old.node_interface = None;
        }
        if matches!(self.node_interface, Some(OrAuto(Some(_)))) {
            old.node_address = None;
        }
        HostSettings {
            node_address: merge(&self.node_address, &old.node_address),
            node_ipv6_address: merge(&self.node_ipv6_address, &old.node_ipv6_address),
            node_interface: merge(&self.node_interface, &old.node_interface),
            pod_api_address: merge(&self.pod_api_address, &old.pod_api_address),
            mtu: merge(&self.mtu, &old.mtu),
            // The next `up` may run in another directory. The empty path has no absolute form, and
            // stays.
            resolv_conf: merge(&self.resolv_conf, &old.resolv_conf)
                .map(|path| std::path::absolute(&path).unwrap_or(path)),
        }
    }
}

/// Fails if a value cannot be used on this machine. It may have been remembered from another
/// network.
pub fn check(host: &HostSettings) -> Result<()> {
    for (flag, address) in [
        ("node-address", host.node_address.map(IpAddr::V4)),
        ("node-ipv6-address", host.node_ipv6_address.map(IpAddr::V6)),
        ("pod-api-address", host.pod_api_address.map(IpAddr::V4)),
    ] {
        let Some(ip) = address else {
            continue;
        };
        let reason = if ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() {
            "pods cannot reach this machine there"
        } else if !has_address(ip) {
            "this machine does not have that address"
        } else {
            continue;
        };
        bail!("cannot use --{flag} {ip}: {reason}. Give another address, or pass `--{flag} auto`.");
    }
    if let Some(name) = &host.node_interface
        && nix::net::if_::if_nametoindex(name.as_str()).is_err()
    {
        bail!(
            "cannot use --node-interface {name:?}: this machine has no such interface. Give \
             another one, or pass `--node-interface auto`."
        );
    }
    if let Some(mtu) = host.mtu.filter(|mtu| !MTU_RANGE.contains(mtu)) {
        let (least, most) = MTU_RANGE.into_inner();
        bail!("cannot use --mtu {mtu}. Give a value from {least} to {most}, or pass `--mtu auto`.");
    }
    if let Some(path) = &host.resolv_conf
        && !path.as_os_str().is_empty()
        && !path.exists()
    {
        bail!(
            "cannot use --resolv-conf {}: the file does not exist. Give another file, or pass \
             `--resolv-conf auto`.",
            path.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        host: HostArgs,
    }

    fn apply(flags: &str, old: &HostSettings) -> HostSettings {
        let words = ["up"].into_iter().chain(flags.split_whitespace());
        Command::try_parse_from(words).unwrap().host.apply_to(old)
    }

    #[test]
    fn values_are_remembered_until_they_are_replaced_or_reset() {
        let none = HostSettings::default();
        let address = apply("--node-address 192.0.2.7", &none);
        assert_eq!(address.node_address, Some([192, 0, 2, 7].into()));
        assert_eq!(apply("", &address), address);
        assert_eq!(apply("--node-address auto", &address), none);
        let interface = apply("--node-interface wlan0", &address);
        assert_eq!(interface, apply("--node-interface wlan0", &none));
        assert_eq!(apply("--node-address 192.0.2.7", &interface), address);
    }

    #[test]
    fn unusable_values_are_refused_with_the_way_back() {
        for flags in [
            "--pod-api-address 127.0.0.1",
            "--node-interface no-such-link",
            "--mtu 100",
            "--resolv-conf /nonexistent",
        ] {
            let host = apply(flags, &HostSettings::default());
            let error = check(&host).unwrap_err().to_string();
            let flag = flags.split(' ').next().unwrap();
            assert!(error.contains(&format!("{flag} auto")), "{error}");
        }
    }
}
