//! `kontiki debug`: collects status, metrics, health, objects without their specs, logs and configuration in one archive for
//! support. Objects are reduced to the fields listed here, and texts that look like keys are removed, so that it contains no
//! secrets.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use flate2::Compression;
use flate2::write::GzEncoder;
use kontiki_proto::cluster::{GetEncryptionRequest, GetStatusRequest};
use serde_json::{Map, Value, json};

use crate::https::Client;
use crate::kubeconfig::{Access, Which};
use crate::local::layout::Layout;
use crate::output::{self, Steps};
use crate::{client, files, redact};

/// Longest wait for one answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of each log. Only its end is included.
const LOG_BYTES: u64 = 8 << 20;
/// A file with more invalid characters than this is binary.
const UNREADABLE_CHARS: usize = 4;
/// The maximum number of objects of each kind.
const OBJECTS: usize = 5000;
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

/// Gather what helps to find a fault, without secrets, in one file.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    which: Which,
    /// Include logs and configs of the `kontiki up` cluster in this folder
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// A log or config file to include; may be given several times
    #[arg(long = "file")]
    files: Vec<PathBuf>,
    /// File to write
    #[arg(long, short, default_value = "kontiki-debug.tar.gz")]
    output: PathBuf,
}

/// Collects the data. Errors are written to `problems.txt` and don't stop the command.
pub async fn run(args: Args) -> Result<()> {
    let mut steps = Steps::default();
    let mut bundle = Bundle::default();
    steps.begin("cluster");
    let which = args.which.or_local(args.data_dir.as_deref());
    match which.serving_access().await {
        Ok(access) => bundle.cluster(&access).await,
        Err(error) => bundle.problem("cluster", &error),
    }
    steps.end(&format!("{} files", bundle.files.len()));
    steps.begin("logs, configs");
    let mut paths = args.files;
    if let Some(dir) = &args.data_dir {
        paths.extend(local(&Layout::new(dir)));
    }
    for path in &paths {
        match redacted(path) {
            Ok(text) => bundle.add(&name(path), &text),
            Err(error) => bundle.problem(&path.display().to_string(), &error),
        }
    }
    steps.end(&format!("{} files", paths.len()));
    if bundle.files.is_empty() {
        // The others say the same.
        let why = bundle.problems.first().map_or("", String::as_str);
        bail!("there is nothing to gather: {why}");
    }
    steps.begin("writing");
    let is_whole = bundle.problems.is_empty();
    files::write_private(&args.output, &bundle.pack()?)?;
    steps.end(&args.output.display().to_string());
    if !is_whole {
        println!("\nNot everything could be had; problems.txt in it says what is missing.");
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
        self.files
            .push((name.to_owned(), output::printable(content)));
    }

    fn problem(&mut self, what: &str, error: &anyhow::Error) {
        self.problems
            .push(redact::text(&format!("{what}: {error:#}")));
    }

    fn take(&mut self, name: &str, content: Result<String>) {
        match content {
            Ok(content) => self.add(name, &content),
            Err(error) => self.problem(name, &error),
        }
    }

    async fn cluster(&mut self, access: &Access) {
        let members = match in_time(status(access)).await {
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
            let access = Access {
                server: format!("https://{endpoint}"),
                ..access.clone()
            };
            for (name, path) in [("health", "/readyz?verbose"), ("metrics", "/metrics")] {
                let text = in_time(text(&access, path)).await;
                self.take(&format!("replicas/{id}/{name}.txt"), text);
            }
        }
        for (name, path) in KINDS {
            let objects = in_time(objects(access, path)).await;
            self.take(&format!("objects/{name}.json"), objects);
        }
    }

    fn pack(mut self) -> Result<Vec<u8>> {
        if !self.problems.is_empty() {
            let text = self.problems.join("\n");
            self.add("problems.txt", &text);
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

/// What the cluster says of itself; its members' ids and addresses.
async fn status(access: &Access) -> Result<(Vec<(u64, String)>, String)> {
    let mut cluster = client::cluster(access).await?;
    let status = cluster.get_status(GetStatusRequest {}).await;
    let status = status.map_err(client::refused)?.into_inner();
    let encryption = cluster.get_encryption(GetEncryptionRequest {}).await;
    let members = status.members.iter();
    let members = members.map(|member| (member.id, member.api_endpoint.clone()));
    // Both messages hold ids, counts and addresses only.
    let text = match encryption {
        Ok(encryption) => format!("{status:#?}\n{:#?}\n", encryption.into_inner()),
        Err(error) => format!("{status:#?}\nencryption: {}\n", error.message()),
    };
    Ok((members.collect(), text))
}

async fn text(access: &Access, path: &str) -> Result<String> {
    let answer = Client::new(access.clone())?.get(path).await?;
    Ok(String::from_utf8_lossy(&answer.body).into_owned())
}

/// Gives up waiting for an answer after a while, because this command is meant for clusters with replicas that don't respond.
async fn in_time<T>(answer: impl Future<Output = Result<T>>) -> Result<T> {
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, answer).await;
    answer.context("no answer came in time")?
}

async fn objects(access: &Access, path: &str) -> Result<String> {
    let path = format!("{path}?limit={OBJECTS}");
    let list = Client::new(access.clone())?.get(&path).await?.json()?;
    let items = list["items"].as_array().map_or(&[][..], Vec::as_slice);
    let slim: Vec<Value> = items.iter().map(slim).collect();
    let left = list["metadata"]["remainingItemCount"].clone();
    Ok(redact::text(&format!(
        "{:#}",
        json!({ "items": slim, "left": left })
    )))
}

/// An object's listed fields, by their paths.
fn slim(object: &Value) -> Value {
    let field = |path: &&str| Some(((*path).to_owned(), object.pointer(path)?.clone()));
    Value::Object(FIELDS.iter().filter_map(field).collect::<Map<_, _>>())
}

/// Logs and configs of a local cluster.
fn local(layout: &Layout) -> Vec<PathBuf> {
    let folders = [layout.logs(), layout.configs()].into_iter();
    let entries = folders.filter_map(|dir| std::fs::read_dir(dir).ok());
    let mut paths: Vec<PathBuf> = entries
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    paths.push(layout.settings());
    paths.sort();
    paths
}

/// `FOLDER/FILE`: enough to tell files apart, without the way there.
fn name(path: &Path) -> String {
    let folder = path.parent().and_then(Path::file_name);
    let parts = ["files".as_ref()]
        .into_iter()
        .chain(folder)
        .chain(path.file_name());
    let parts: PathBuf = parts.collect();
    parts.display().to_string()
}

/// The end of a text file, without credentials.
fn redacted(path: &Path) -> Result<String> {
    let text = tail(path)?;
    // A crash may leave zeros in a log. Other binary data cannot be searched for credentials.
    let n_unreadable = text.matches(char::REPLACEMENT_CHARACTER).count();
    if n_unreadable > UNREADABLE_CHARS || text.matches('\0').count() > text.len() / 4 {
        bail!("left out, because it is not UTF-8 text");
    }
    let text = text.replace('\0', "").replace("\r\n", "\n");
    redact::file(&text).context("left out, because it holds a Secret")
}

fn tail(path: &Path) -> Result<String> {
    let mut file = std::fs::File::open(path).with_context(|| "cannot be read")?;
    let size = file.metadata()?.len();
    file.seek(SeekFrom::Start(size.saturating_sub(LOG_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    if size > LOG_BYTES {
        // The first line is incomplete, so a credential in it may have lost its name.
        let first_line = memchr::memchr(b'\n', &bytes).map_or(bytes.len(), |end| end + 1);
        bytes.drain(..first_line);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_an_object_only_listed_fields_are_taken() {
        let pod = json!({
            "metadata": { "name": "p", "annotations": { "note": "canary" } },
            "spec": { "nodeName": "n1", "containers": [{ "env": [{ "value": "canary" }] }] },
            "data": { "password": "canary" },
            "status": { "phase": "Running" },
        });
        let slim = slim(&pod);
        assert_eq!(slim["/metadata/name"], "p");
        assert_eq!(slim["/status"]["phase"], "Running");
        assert!(!slim.to_string().contains("canary"), "{slim}");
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
    fn a_file_is_named_by_its_folder_and_itself() {
        assert_eq!(
            name(Path::new("/a/logs/server-1.log")),
            "files/logs/server-1.log"
        );
        assert_eq!(name(Path::new("/x.toml")), "files/x.toml");
    }
}
