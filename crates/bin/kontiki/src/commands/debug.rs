//! `kontiki debug`: collects status, metrics, health, objects, logs and configuration in one
//! archive for support.
//!
//! The archive must contain no secrets. Objects are therefore reduced to the fields in `FIELDS`,
//! and text that looks like a credential is removed.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use flate2::Compression;
use flate2::write::GzEncoder;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::grpc;
use kontiki_client::json::items;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_containerd::Containerd;
use kontiki_io::output::Progress;
use kontiki_io::{files, output, redact};
use kontiki_local::layout::Layout;
use kontiki_proto::cluster::{GetEncryptionRequest, GetStatusRequest};
use serde_json::{Map, Value, json};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of each log. Only its end is included.
const LOG_BYTES: u64 = 8 << 20;
/// A file with more invalid characters than this is binary.
const UNREADABLE_CHARS: usize = 4;
/// The maximum number of objects of each kind.
const MAX_OBJECTS: usize = 5000;
/// The kinds whose objects are included.
const KINDS: [(&str, &str); 8] = [
    ("nodes", "/api/v1/nodes"),
    ("namespaces", "/api/v1/namespaces"),
    ("pods", "/api/v1/pods"),
    ("services", "/api/v1/services"),
    ("events", "/api/v1/events"),
    ("deployments", "/apis/apps/v1/deployments"),
    ("replicasets", "/apis/apps/v1/replicasets"),
    ("leases", "/apis/coordination.k8s.io/v1/leases"),
];
/// The fields of objects that are included. Others may contain confidential data.
const FIELDS: [&str; 16] = [
    "/metadata/name",
    "/metadata/namespace",
    "/metadata/uid",
    "/metadata/resourceVersion",
    "/metadata/generation",
    "/metadata/creationTimestamp",
    "/metadata/deletionTimestamp",
    "/metadata/finalizers",
    "/metadata/ownerReferences",
    "/spec/nodeName",
    "/spec/replicas",
    "/status",
    "/reason",
    "/message",
    "/count",
    "/involvedObject",
];

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    /// Include the logs and configs of the local cluster in this directory
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// A log or config file to include; repeatable
    #[arg(long = "file")]
    files: Vec<PathBuf>,
    /// File to write
    #[arg(long, short, default_value = "kontiki-debug.tar.gz")]
    output: PathBuf,
}

/// Collects the data. Errors are written to `problems.txt` and don't stop the command.
pub async fn run(args: Args) -> Result<()> {
    let mut progress = Progress::default();
    let mut bundle = Bundle::default();
    progress.begin("cluster");
    let local_cluster = args.data_dir.as_deref().map(Layout::new);
    let kubeconfig = args.kubeconfig.or_file(local_cluster.as_ref().map(Layout::kubeconfig));
    match kubeconfig.load_with_failover().await {
        Ok(client_config) => bundle.cluster(&client_config).await,
        Err(error) => bundle.problem("cluster", &error),
    }
    progress.end(&format!("{} files", bundle.files.len()));
    progress.begin("logs, configs");
    let mut paths = args.files;
    paths.extend(local_cluster.iter().flat_map(local_files));
    for path in &paths {
        match redacted(path) {
            Ok(text) => bundle.add(&name(path), &text),
            Err(error) => bundle.problem(&path.display().to_string(), &error),
        }
    }
    for (node, log) in local_cluster.iter().flat_map(containerd_logs) {
        bundle.take(&format!("files/logs/{node}-containerd.log"), redacted(&log));
    }
    progress.end(&format!("{} files", paths.len()));
    if bundle.files.is_empty() {
        // Report only the first problem, because the later ones have the same cause.
        let reason = bundle.problems.first().map_or("", String::as_str);
        bail!("nothing could be collected: {reason}");
    }
    progress.begin("writing");
    let is_complete = bundle.problems.is_empty();
    files::write_private(&args.output, &bundle.pack()?)?;
    progress.end(&args.output.display().to_string());
    if !is_complete {
        println!("\nThe archive is incomplete. The file problems.txt in it lists what is missing.");
    }
    Ok(())
}

#[derive(Default)]
struct Bundle {
    files: Vec<(String, String)>,
    problems: Vec<String>,
}

impl Bundle {
    fn add(&mut self, name: &str, content: &str) {
        self.files.push((name.to_owned(), output::printable(content)));
    }

    fn problem(&mut self, subject: &str, error: &anyhow::Error) {
        self.problems.push(redact::text(&format!("{subject}: {error:#}")));
    }

    fn take(&mut self, name: &str, content: Result<String>) {
        match content {
            Ok(content) => self.add(name, &content),
            Err(error) => self.problem(name, &error),
        }
    }

    async fn cluster(&mut self, client_config: &ClientConfig) {
        let members = match with_timeout(status(client_config)).await {
            Ok((members, text)) => {
                self.add("cluster/status.txt", &text);
                members
            }
            Err(error) => {
                self.problem("cluster/status.txt", &error);
                Vec::new()
            }
        };
        for (id, endpoint) in members {
            let client_config = client_config.at(&endpoint);
            for (name, path) in [("health", "/readyz?verbose"), ("metrics", "/metrics")] {
                let text = with_timeout(text(&client_config, path)).await;
                self.take(&format!("replicas/{id}/{name}.txt"), text);
            }
        }
        for (name, path) in KINDS {
            let objects = with_timeout(objects(client_config, path)).await;
            self.take(&format!("objects/{name}.json"), objects);
        }
    }

    fn pack(mut self) -> Result<Vec<u8>> {
        if !self.problems.is_empty() {
            self.add("problems.txt", &self.problems.join("\n"));
        }
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, content) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            let path = format!("kontiki-debug/{name}");
            archive.append_data(&mut header, path, content.as_bytes())?;
        }
        Ok(archive.into_inner()?.finish()?)
    }
}

/// Returns the id and API endpoint of each member, and the cluster's status as text.
async fn status(client_config: &ClientConfig) -> Result<(Vec<(u64, String)>, String)> {
    let mut cluster = grpc::cluster(client_config).await?;
    let status = grpc::call(cluster.get_status(GetStatusRequest {})).await?;
    let encryption = cluster.get_encryption(GetEncryptionRequest {}).await;
    let members = status.members.iter().map(|member| (member.id, member.api_endpoint.clone()));
    // Both messages hold ids, counts and addresses only.
    let text = match encryption {
        Ok(encryption) => format!("{status:#?}\n{:#?}\n", encryption.into_inner()),
        Err(error) => format!("{status:#?}\nencryption: {}\n", error.message()),
    };
    Ok((members.collect(), text))
}

async fn text(client_config: &ClientConfig, path: &str) -> Result<String> {
    let response = ApiClient::new(client_config)?.get(path).await?;
    Ok(String::from_utf8_lossy(&response.body).into_owned())
}

/// This command is meant for clusters whose replicas may hang, so every request has a timeout.
async fn with_timeout<T>(response: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(REQUEST_TIMEOUT, response).await.context("the request timed out")?
}

async fn objects(client_config: &ClientConfig, path: &str) -> Result<String> {
    let path = format!("{path}?limit={MAX_OBJECTS}");
    let list = ApiClient::new(client_config)?.get(&path).await?.json()?;
    let selected: Vec<Value> = items(&list["items"]).iter().map(select_fields).collect();
    let content = json!({ "items": selected, "left": list["metadata"]["remainingItemCount"] });
    Ok(redact::text(&format!("{content:#}")))
}

/// The `FIELDS` of an object, keyed by their paths.
fn select_fields(object: &Value) -> Value {
    let field = |path: &&str| Some(((*path).to_owned(), object.pointer(path)?.clone()));
    Value::Object(FIELDS.iter().filter_map(field).collect::<Map<_, _>>())
}

/// Logs and configs of a local cluster.
fn local_files(layout: &Layout) -> Vec<PathBuf> {
    let folders = [layout.logs(), layout.configs()].into_iter();
    let entries = folders.filter_map(|dir| std::fs::read_dir(dir).ok());
    let mut paths: Vec<PathBuf> = entries.flatten().flatten().map(|entry| entry.path()).collect();
    paths.push(layout.settings());
    paths.sort();
    paths
}

/// The logs of the built-in containerds of a local cluster, each with the name of its node.
fn containerd_logs(layout: &Layout) -> Vec<(String, PathBuf)> {
    let log = |entry: std::fs::DirEntry| {
        let log = Containerd::find(&entry.path()).ok()??.log();
        log.exists().then(|| (entry.file_name().to_string_lossy().into_owned(), log))
    };
    std::fs::read_dir(layout.data("")).into_iter().flatten().flatten().filter_map(log).collect()
}

/// Returns the name of a file in the archive, `files/DIRECTORY/FILE`. The name tells files apart
/// without revealing their full paths.
fn name(path: &Path) -> String {
    let folder = path.parent().and_then(Path::file_name);
    let mut parts = PathBuf::from("files");
    parts.extend(folder.into_iter().chain(path.file_name()));
    parts.display().to_string()
}

/// The end of a text file, without credentials.
fn redacted(path: &Path) -> Result<String> {
    let text = tail(path)?;
    // Omit binary files, because they cannot be searched for credentials. Some zero bytes are
    // allowed, because a crash may leave them in a log.
    let n_unreadable = text.matches(char::REPLACEMENT_CHARACTER).count();
    if n_unreadable > UNREADABLE_CHARS || text.matches('\0').count() > text.len() / 4 {
        bail!("omitted, because it is not UTF-8 text");
    }
    let text = text.replace('\0', "").replace("\r\n", "\n").replace('\r', "\n");
    redact::file(&text).context("omitted, because it contains a Secret")
}

fn tail(path: &Path) -> Result<String> {
    let mut file = std::fs::File::open(path).context("failed to open the file")?;
    let size = file.metadata()?.len();
    file.seek(SeekFrom::Start(size.saturating_sub(LOG_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    if size > LOG_BYTES {
        // Drop the first line, which is cut off. It could contain a credential without the key by
        // which the redaction recognizes it.
        let first_line = memchr::memchr(b'\n', &bytes).map_or(bytes.len(), |end| end + 1);
        bytes.drain(..first_line);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_fields_are_included() {
        let pod = json!({
            "metadata": { "name": "p", "annotations": { "note": "canary" } },
            "spec": { "nodeName": "n1", "containers": [{ "env": [{ "value": "canary" }] }] },
            "data": { "password": "canary" },
            "status": { "phase": "Running" },
        });
        let selected = select_fields(&pod);
        assert_eq!(selected["/metadata/name"], "p");
        assert_eq!(selected["/status"]["phase"], "Running");
        assert!(!selected.to_string().contains("canary"), "{selected}");
    }

    #[test]
    fn binary_files_are_left_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for content in [&b"\xff\xfet\0o\0k\0e\0n\0"[..], &[0x90; 32]] {
            std::fs::write(&file, content).unwrap();
            let error = redacted(file.path()).unwrap_err().to_string();
            assert!(error.contains("not UTF-8"), "{error}");
        }
    }

    #[test]
    fn archive_name_has_folder_and_file_name() {
        assert_eq!(name(Path::new("/a/logs/server-1.log")), "files/logs/server-1.log");
        assert_eq!(name(Path::new("/x.toml")), "files/x.toml");
    }
}
