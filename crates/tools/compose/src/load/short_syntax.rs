//! Parses the entries of `ports`, `volumes` and `devices` that are written as one string with
//! colons.

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::{paths, tree};

/// Parses `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]` into one port for each target of a range.
pub fn ports(text: &str) -> Result<Vec<Value>> {
    let mut parts = text.rsplitn(3, ':');
    let [target, published, address] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let (target, protocol) = target.split_once('/').unwrap_or((target, ""));
    let protocol = match protocol.to_ascii_lowercase().as_str() {
        "" | "tcp" => "tcp",
        "udp" => "udp",
        "sctp" => "sctp",
        _ => bail!("the protocol must be tcp, udp or sctp"),
    };
    let address = address.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(address);
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        bail!("expected an IP address before the ports");
    }
    let (first, last) = range(target)?;
    if first == 0 {
        bail!("the port of the container cannot be 0");
    }
    let published = (!published.is_empty()).then(|| range(published)).transpose()?;
    if first != last && published.is_some_and(|(from, to)| to - from != last - first) {
        bail!("the two ranges differ in length");
    }
    let port = |target: u16| {
        let mut port = json!({"mode": "ingress", "target": target, "protocol": protocol});
        if !address.is_empty() {
            port["host_ip"] = address.into();
        }
        match published {
            // Docker picks one port of the range.
            Some((from, to)) if first == last && from != to => {
                port["published"] = format!("{from}-{to}").into()
            }
            Some((from, _)) => port["published"] = (from + (target - first)).to_string().into(),
            None => {}
        }
        port
    };
    // Compose sorts them as text.
    let mut targets: Vec<u16> = (first..=last).collect();
    targets.sort_by_cached_key(u16::to_string);
    Ok(targets.into_iter().map(port).collect())
}

fn range(text: &str) -> Result<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok().zip(last.parse().ok()).filter(|(first, last)| first <= last);
    range.context("expected a number up to 65535, or a range such as 8000-8010")
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`.
pub fn mount(text: &str) -> Result<Value> {
    if let 1 | 2 = text.len() {
        return Ok(json!({"type": "volume", "target": paths::clean_text(text)}));
    }
    let parts = split_mount(text);
    let (source, target, options) = match parts[..] {
        _ if parts.contains(&"") => bail!("invalid mount {text:?}: a part is empty"),
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => bail!("invalid mount {text:?}: too many colons"),
    };
    let is_path =
        source.starts_with(['.', '/', '~']) || source.starts_with(r"\\") || source.contains(':');
    let mut mount = if is_path {
        json!({"type": "bind", "bind": {"create_host_path": true}})
    } else {
        json!({"type": "volume", "volume": {}})
    };
    mount["target"] = paths::clean_text(target).into();
    if !source.is_empty() {
        mount["source"] = source.into();
    }
    for option in options.split(',') {
        match option {
            "ro" => mount["read_only"] = true.into(),
            "rw" => drop(tree::take(&mut mount, "read_only")),
            "nocopy" => mount["volume"]["nocopy"] = true.into(),
            "z" | "Z" => mount["bind"]["selinux"] = option.into(),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                mount["bind"]["propagation"] = option.into()
            }
            // Compose drops the others too, such as `cached` and `delegated` of old versions of
            // Docker Desktop.
            _ => {}
        }
    }
    Ok(mount)
}

/// Splits at colons, except after a single letter, which is a drive of Windows.
fn split_mount(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (idx, _) in text.match_indices(':') {
        let mut letters = text[start..idx].chars();
        if !(letters.next().is_some_and(char::is_alphabetic) && letters.next().is_none()) {
            parts.push(&text[start..idx]);
            start = idx + 1;
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Parses `SOURCE[:TARGET[:PERMISSIONS]]`.
pub fn device(text: &str) -> Result<Value> {
    let (source, target, permissions) = match text.split(':').collect::<Vec<_>>()[..] {
        [source] => (source, "", "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => bail!(
            "invalid device {text:?}: too many colons, expected SOURCE[:TARGET[:PERMISSIONS]]"
        ),
    };
    let target = if target.is_empty() { source } else { target };
    Ok(json!({"source": source, "target": target, "permissions": permissions}))
}
