//! The paths of subresources that open connections: exec, attach, port-forward and the proxies.
//! Upstream's documents list them by method, with their query parameters.

use kontiki_scheme::kind::{Kind, Subresource};
use serde_json::{Map, Value, json};

use super::operations::{Operation, Parameter, parameter};
use super::paths::common_parameters;

const STREAMS: &[Parameter] = &[
    ("container", "string", "The container. Defaults to the only one in the pod."),
    ("stderr", "boolean", "Whether to stream standard error."),
    ("stdin", "boolean", "Whether to stream standard input."),
    ("stdout", "boolean", "Whether to stream standard output."),
    ("tty", "boolean", "Whether a terminal is allocated."),
];
const COMMAND: Parameter =
    ("command", "string", "The command to run. Repeat the parameter for each argument.");
const PORTS: &[Parameter] = &[("ports", "integer", "Ports to forward, for WebSockets.")];
const PATH: &[Parameter] = &[("path", "string", "The URL path to proxy to.")];
const UPGRADABLE: &[&str] = &["get", "post"];
const PROXY_METHODS: &[&str] = &["delete", "get", "head", "options", "patch", "post", "put"];

/// Adds the paths of one subresource of `object`.
pub(super) fn add(
    kind: &Kind,
    object: &str,
    subresource: Subresource,
    paths: &mut Map<String, Value>,
) {
    let path = format!("{object}/{}", subresource.name());
    let exec = [&[COMMAND], STREAMS].concat();
    let (methods, query_parameters, id_suffix) = match subresource {
        Subresource::Exec => (UPGRADABLE, exec.as_slice(), "Exec"),
        Subresource::Attach => (UPGRADABLE, STREAMS, "Attach"),
        Subresource::PortForward => (UPGRADABLE, PORTS, "Portforward"),
        _ => (PROXY_METHODS, PATH, "Proxy"),
    };
    paths.insert(
        path.clone(),
        item(kind, subresource, (methods, query_parameters), id_suffix, false),
    );
    if subresource == Subresource::Proxy {
        let below = item(kind, subresource, (methods, query_parameters), "ProxyWithPath", true);
        paths.insert(format!("{path}/{{path}}"), below);
    }
}

fn item(
    kind: &Kind,
    subresource: Subresource,
    (methods, query_parameters): (&[&str], &[Parameter]),
    id_suffix: &str,
    with_path: bool,
) -> Value {
    let mut item = json!({"parameters": common_parameters(kind, true)});
    if with_path && let Some(parameters) = item["parameters"].as_array_mut() {
        let mut path = parameter("path", "string", "path to the resource");
        path["in"] = "path".into();
        path["required"] = true.into();
        parameters.push(path);
    }
    for method in methods {
        let operation = Operation::connect(kind, method, id_suffix, query_parameters);
        item[*method] = operation.for_subresource(subresource).build();
    }
    item
}
