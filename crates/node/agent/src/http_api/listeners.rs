//! `GET /listeners/POD_UID`: the addresses of a pod's listening TCP sockets. They come from the
//! kernel's tables, so the pod's image needs no tools.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

use http::StatusCode;
use kontiki_runtime::labels;
use serde_json::json;

use super::{HttpApi, HttpResponse, JSON, respond, text};

/// The maximum number of sockets that are listed for each address family. Worker processes that
/// share a port have one socket each.
const MAX_LISTENERS: usize = 4096;
/// The state `TCP_LISTEN` in the kernel's tables.
const LISTEN: &str = "0A";

pub(super) async fn serve(api: &HttpApi, pod_uid: &str) -> HttpResponse {
    let Some(pid) = sandbox_pid(api, pod_uid).await else {
        return text(
            StatusCode::NOT_FOUND,
            "the pod does not run on this node, or has no network of its own\n",
        );
    };
    match tokio::task::spawn_blocking(move || read(pid)).await {
        Ok(Ok(listeners)) => respond(StatusCode::OK, JSON, json!(listeners).to_string()),
        Ok(Err(error)) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

/// `None` for a pod in the host's network, whose tables show the sockets of the whole machine.
async fn sandbox_pid(api: &HttpApi, pod_uid: &str) -> Option<u32> {
    let pod = api.cache.pods().remove(pod_uid)?;
    if pod.spec.as_ref()?.host_network == Some(true) {
        return None;
    }
    let mut selector = api.node.pod_label_selector(&api.cache.running_uid(pod_uid));
    selector.push((labels::CONTAINER, labels::PAUSE.to_owned()));
    let sandbox = api.runtime.list(selector).await.ok()?.into_iter().find(|it| it.running)?;
    Some(api.runtime.inspect(&sandbox.id).await.ok()?.pid).filter(|pid| *pid != 0)
}

fn read(pid: u32) -> io::Result<Vec<SocketAddr>> {
    // The pid may be a hollow pod's, or may have been given to another process.
    if fs::read_link(format!("/proc/{pid}/ns/net"))? == fs::read_link("/proc/self/ns/net")? {
        return Err(io::Error::other("the pod has no network namespace of its own"));
    }
    let mut listeners = parse(BufReader::new(File::open(format!("/proc/{pid}/net/tcp"))?));
    // A kernel without IPv6 has no such table.
    if let Ok(table) = File::open(format!("/proc/{pid}/net/tcp6")) {
        listeners.extend(parse(BufReader::new(table)));
    }
    listeners.sort_unstable();
    listeners.dedup();
    Ok(listeners)
}

/// The kernel lists the listening sockets first, so a busy pod's connections are not read.
fn parse(table: impl BufRead) -> Vec<SocketAddr> {
    let rows = table.lines().skip(1).map_while(Result::ok);
    rows.map_while(|row| listener(&row)).take(MAX_LISTENERS).collect()
}

fn listener(row: &str) -> Option<SocketAddr> {
    let mut columns = row.split_whitespace().skip(1);
    let (address, port) = columns.next()?.split_once(':')?;
    if columns.nth(1)? != LISTEN {
        return None;
    }
    // An address is printed as 32-bit words in the machine's byte order.
    let mut bytes: Vec<u8> = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listening_sockets_are_parsed() {
        let table = "  sl  local_address rem_address   st\n\
            0: 0100007F:1F40 00000000:0000 0A\n\
            1: 00000000000000000000000001000000:0050 00000000000000000000000000000000:0000 0A\n\
            2: 0100007F:1F41 0100007F:9C40 01\n";
        let found = Vec::from_iter(parse(table.as_bytes()).iter().map(ToString::to_string));
        assert_eq!(found, ["127.0.0.1:8000", "[::1]:80"]);
    }
}
