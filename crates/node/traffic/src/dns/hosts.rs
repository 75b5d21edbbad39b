//! The static host entries from the setting `dns-hosts` and from the node. They take precedence
//! over all other names.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use super::message::kind;
use super::names::MAX_RECORDS;
use super::wire::{Data, Name, parse_name};

/// The records of each name, including the reverse names.
pub struct Hosts(HashMap<Name, Vec<Data>>);

impl Hosts {
    pub fn new(entries: &BTreeMap<String, Vec<IpAddr>>) -> Self {
        let mut records: HashMap<Name, Vec<Data>> = HashMap::new();
        for (text, addresses) in entries {
            let Some(name) = parse_name(text) else {
                tracing::warn!(name = text, "ignoring a host entry whose name is too long for DNS");
                continue;
            };
            for &ip in addresses {
                records.entry(name.clone()).or_default().push(Data::Address(ip));
                if let Some(reverse) = parse_name(&reverse_name(ip)) {
                    records.entry(reverse).or_default().push(Data::Other(kind::PTR, name.clone()));
                }
            }
        }
        Self(records)
    }

    /// Adds the names that have no entry yet. Their addresses get no reverse names.
    pub fn or(mut self, defaults: &BTreeMap<String, IpAddr>) -> Self {
        for (text, &ip) in defaults {
            if let Some(name) = parse_name(text) {
                self.0.entry(name).or_insert_with(|| vec![Data::Address(ip)]);
            }
        }
        self
    }

    /// The records of one type; `None` if the name, in lower case, has no entry.
    pub fn records(&self, name: &[u8], wanted: u16) -> Option<Vec<Data>> {
        let matching = self.0.get(name)?.iter().filter(|data| data.answers(wanted));
        Some(matching.take(MAX_RECORDS).cloned().collect())
    }
}

fn reverse_name(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => {
            let [a, b, c, d] = ip.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(ip) => {
            let digits = format!("{:032x}", u128::from(ip));
            let labels: String = digits.chars().rev().flat_map(|digit| [digit, '.']).collect();
            labels + "ip6.arpa"
        }
    }
}
