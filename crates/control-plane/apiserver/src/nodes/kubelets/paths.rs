//! The paths and queries of the kubelet API. They name pods without a UID, because a static pod on
//! a node and its mirror pod in the API have different UIDs.

use kontiki_state::Key;
use kontiki_streaming::client::Channels;
use url::form_urlencoded::Serializer;

use crate::nodes::tunnel::{LogRequest, RemoteCommand};

pub(super) fn logs(request: &LogRequest) -> String {
    let LogRequest { namespace, pod, options, .. } = request;
    let flag = |is_set: bool| is_set.then(|| "true".to_owned());
    let number = |number: Option<i64>| number.map(|number| number.to_string());
    let pairs = [
        ("follow", flag(options.follow)),
        ("previous", flag(options.previous)),
        ("timestamps", flag(options.timestamps)),
        ("sinceSeconds", number(options.since_seconds)),
        ("sinceTime", options.since_time.clone()),
        ("tailLines", number(options.tail_lines)),
        ("limitBytes", number(options.limit_bytes)),
    ];
    let query = Serializer::new(String::new())
        .extend_pairs(pairs.into_iter().filter_map(|(name, value)| Some((name, value?))))
        .finish();
    let container = options.container.as_deref().unwrap_or_default();
    format!("/containerLogs/{namespace}/{pod}/{container}?{query}")
}

pub(super) fn remote_command(pod: &Key, command: &RemoteCommand, channels: Channels) -> String {
    let Channels { stdin, stdout, stderr, tty } = channels;
    let flags = [("input", stdin), ("output", stdout), ("error", stderr), ("tty", tty)];
    let query = Serializer::new(String::new())
        .extend_pairs(command.command.iter().flatten().map(|word| ("command", word)))
        .extend_pairs(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (name, "1")))
        .finish();
    let verb = if command.command.is_some() { "exec" } else { "attach" };
    format!("/{verb}/{}/{}/{}?{query}", pod.namespace, pod.name, command.container)
}

pub(super) fn port_forward(pod: &Key) -> String {
    format!("/portForward/{}/{}", pod.namespace, pod.name)
}
