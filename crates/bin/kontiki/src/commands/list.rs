//! `kontiki list`: the local clusters of this user.

use anyhow::Result;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_local::clusters::{self, State};
use kontiki_local::kubeconfigs;
use kontiki_local::layout::Layout;
use kontiki_local::process::Process;
use kontiki_local::settings::{Settings, loopback};
use serde_json::{Value, json};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    format: FormatArgs,
}

pub fn run(args: &Args) -> Result<()> {
    let clusters: Vec<Value> = clusters::all().iter().map(describe).collect();
    if args.format.is_document() {
        return args.format.print(&clusters.into());
    }
    if clusters.is_empty() {
        println!("There is no local cluster. `kontiki start` starts one.");
        return Ok(());
    }
    let headers =
        ["NAME", "STATE", "REPLICAS", "NODES", "NODES RUN IN", "API", "INGRESS", "CONTEXT"];
    output::table(&headers, &clusters.iter().map(row).collect::<Vec<_>>());
    for error in clusters.iter().filter_map(|it| it["error"].as_str()) {
        eprintln!("note: {error}");
    }
    Ok(())
}

fn describe(layout: &Layout) -> Value {
    let mut cluster = json!({
        "name": clusters::name(layout),
        "context": kubeconfigs::added_context(layout),
        "dataDir": layout.dir().to_string_lossy(),
    });
    let details = match kontiki_config::load::<Settings>(&layout.settings()) {
        Err(error) => json!({"state": "Unknown", "error": format!("{error:#}")}),
        Ok(settings) => {
            let (http_port, https_port) = kontiki_local::configs::ingress_ports(layout, &settings);
            let mut running = Process::all(layout);
            running.retain(|it| it.pid().is_some());
            json!({
                "state": State::of(layout, &settings).to_string(),
                "replicas": settings.servers,
                "replicasRunning": running.iter().filter(|it| it.is_server()).count(),
                "nodes": settings.nodes,
                "nodesRunning": running.iter().filter(|it| it.is_node()).count(),
                "nodesRunIn": if settings.containers.is_some() { "containers" } else { "processes" },
                "server": format!("https://{}", loopback(settings.port)),
                "ingressHttpPort": http_port,
                "ingressHttpsPort": https_port,
            })
        }
    };
    for (key, value) in details.as_object().into_iter().flatten() {
        cluster[key] = value.clone();
    }
    cluster
}

fn row(cluster: &Value) -> Vec<String> {
    let text = |key: &str| match &cluster[key] {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        number => number.to_string(),
    };
    vec![
        text("name"),
        text("state"),
        format!("{}/{}", text("replicasRunning"), text("replicas")),
        format!("{}/{}", text("nodesRunning"), text("nodes")),
        text("nodesRunIn"),
        text("server"),
        format!("{},{}", text("ingressHttpPort"), text("ingressHttpsPort")),
        text("context"),
    ]
}
