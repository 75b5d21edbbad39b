//! Kubernetes' libraries for IP addresses and networks. Parsing is strict: no leading zeros, no
//! zones, no IPv4-mapped IPv6 addresses.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_apimachinery::ip::parse_strict_cidr;

use super::overload::{CallContext, Implementation, Overload, global, member, no_such_overload};
use crate::error::EvalError;
use crate::value::{EvalResult, Value};

pub(super) fn table() -> Vec<Overload> {
    let mut table = vec![
        global("ip", "string", "ip", |args, _| match args {
            [Value::String(text)] => parse_ip(text).map(Value::Ip),
            _ => no_such_overload(),
        }),
        global("isIP", "string", "bool", |args, _| match args {
            [Value::String(text)] => Ok(Value::Bool(parse_ip(text).is_ok())),
            _ => no_such_overload(),
        }),
        global("ip.isCanonical", "string", "bool", |args, _| match args {
            [Value::String(text)] => Ok(Value::Bool(parse_ip(text)?.to_string() == text.as_str())),
            _ => no_such_overload(),
        }),
        global("cidr", "string", "cidr", |args, _| match args {
            [Value::String(text)] => parse_cidr(text).map(Value::Cidr),
            _ => no_such_overload(),
        }),
        global("isCIDR", "string", "bool", |args, _| match args {
            [Value::String(text)] => Ok(Value::Bool(parse_cidr(text).is_ok())),
            _ => no_such_overload(),
        }),
        member("family", "ip", "int", |args, _| match args {
            [Value::Ip(ip)] => Ok(Value::Int(if ip.is_ipv4() { 4 } else { 6 })),
            _ => no_such_overload(),
        }),
        member("ip", "cidr", "ip", |args, _| match args {
            [Value::Cidr(cidr)] => Ok(Value::Ip(cidr.addr())),
            _ => no_such_overload(),
        }),
        member("masked", "cidr", "cidr", |args, _| match args {
            [Value::Cidr(cidr)] => Ok(Value::Cidr(cidr.trunc())),
            _ => no_such_overload(),
        }),
        member("prefixLength", "cidr", "int", |args, _| match args {
            [Value::Cidr(cidr)] => Ok(Value::Int(i64::from(cidr.prefix_len()))),
            _ => no_such_overload(),
        }),
    ];
    for ty in ["ip", "string"] {
        table.push(member("containsIP", &format!("cidr, {ty}"), "bool", contains_ip));
    }
    for ty in ["cidr", "string"] {
        table.push(member("containsCIDR", &format!("cidr, {ty}"), "bool", contains_cidr));
    }
    let properties: [(&'static str, Implementation); 5] = [
        ("isUnspecified", |args, _| test_ip(args, |ip| ip.is_unspecified())),
        ("isLoopback", |args, _| test_ip(args, |ip| ip.is_loopback())),
        ("isLinkLocalMulticast", |args, _| test_ip(args, is_link_local_multicast)),
        ("isLinkLocalUnicast", |args, _| test_ip(args, is_link_local)),
        ("isGlobalUnicast", |args, _| test_ip(args, is_global)),
    ];
    for (name, run) in properties {
        table.push(member(name, "ip", "bool", run));
    }
    table
}

fn test_ip<'a>(args: &[Value<'a>], predicate: fn(IpAddr) -> bool) -> EvalResult<'a> {
    match args {
        [Value::Ip(ip)] => Ok(Value::Bool(predicate(*ip))),
        _ => no_such_overload(),
    }
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn is_link_local_multicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
        IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
    }
}

/// As in Go, private addresses count as global unicast.
fn is_global(ip: IpAddr) -> bool {
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    !is_broadcast
        && !ip.is_unspecified()
        && !ip.is_loopback()
        && !ip.is_multicast()
        && !is_link_local(ip)
}

fn parse_ip(text: &str) -> Result<IpAddr, EvalError> {
    if text.contains('%') {
        return Err(EvalError::failed(format!(
            "IP address {text:?} with zone value is not allowed"
        )));
    }
    let ip: IpAddr = text.parse().map_err(|_| {
        EvalError::failed(format!(
            "IP Address {text:?} parse error during conversion from string: ParseAddr({text:?}): unable to parse IP"
        ))
    })?;
    match ip {
        IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some() => {
            Err(EvalError::failed(format!("IPv4-mapped IPv6 address {text:?} is not allowed")))
        }
        ip => Ok(ip),
    }
}

fn parse_cidr(text: &str) -> Result<IpNet, EvalError> {
    parse_strict_cidr(text).ok_or_else(|| {
        EvalError::failed(format!(
            "network address parse error during conversion from string: netip.ParsePrefix({text:?}): invalid"
        ))
    })
}

fn contains_ip<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    let (cidr, ip) = match args {
        [Value::Cidr(cidr), Value::Ip(ip)] => (cidr, *ip),
        [Value::Cidr(cidr), Value::String(text)] => (cidr, parse_ip(text)?),
        _ => return no_such_overload(),
    };
    Ok(Value::Bool(cidr.contains(&ip)))
}

fn contains_cidr<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    let (cidr, other) = match args {
        [Value::Cidr(cidr), Value::Cidr(other)] => (cidr, *other),
        [Value::Cidr(cidr), Value::String(text)] => (cidr, parse_cidr(text)?),
        _ => return no_such_overload(),
    };
    Ok(Value::Bool(cidr.contains(&other)))
}
