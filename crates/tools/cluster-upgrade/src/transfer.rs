//! Reads the files of an upgrade, and copies them to the processes.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_io::output;
use kontiki_proto::cluster::process_request::Action;
use kontiki_proto::cluster::{CheckBinary, ReceiveBinary};
use kontiki_upgrade::{Binary, PART_BYTES, archive};
use tokio::time::Instant;

use super::cluster::{Cluster, RETRY_TIMEOUT};
use super::rollout::Step;

/// The number of machines that receive the binary at the same time.
const CONCURRENT_COPIES: usize = 4;
/// How often a process may report fewer bytes than it was sent, before the transfer gives up.
const MAX_SETBACKS: u32 = 8;

/// One of the files on the command line.
pub struct Source {
    pub name: PathBuf,
    pub binary: Binary,
    /// The binary, unpacked if necessary.
    content: File,
}

impl Source {
    /// The files must be one version, for different architectures.
    pub fn open_all(paths: &[PathBuf]) -> Result<Vec<Self>> {
        let mut sources: Vec<Self> = Vec::new();
        for path in paths {
            let source = Self::open(path)
                .with_context(|| format!("cannot upgrade to {}", path.display()))?;
            for other in &sources {
                let both = format!("{} and {}", other.name.display(), path.display());
                ensure!(other.binary.build == source.binary.build, "{both} are different versions");
                ensure!(
                    other.binary.architecture != source.binary.architecture,
                    "{both} are for the same architecture"
                );
            }
            sources.push(source);
        }
        Ok(sources)
    }

    fn open(path: &Path) -> Result<Self> {
        // A pipe could only be read once.
        ensure!(path.metadata()?.is_file(), "it is not a regular file");
        let unpacked = archive::unpack(path)?;
        let binary = unpacked.as_ref().map_or(path, |file| file.path());
        Ok(Self {
            name: path.to_owned(),
            binary: Binary::inspect(binary)?,
            content: File::open(binary)?,
        })
    }
}

/// Copies the binary to each process and lets it check its config there. Nothing is restarted.
pub async fn copy_to_all(cluster: &Cluster, steps: &[Step<'_>]) -> Result<()> {
    let width = Step::name_width(steps);
    let mut machines = BTreeMap::<&str, Vec<&Step>>::new();
    // A process on trial runs the binary already.
    for step in steps.iter().filter(|step| step.before.trial_id.is_empty()) {
        machines.entry(&step.before.file_system).or_default().push(step);
    }
    let copy_to_machine = async |steps: Vec<&Step<'_>>| {
        let mut link_from = "";
        for step in steps {
            let started = Instant::now();
            let copied = copy(cluster, step, link_from).await;
            copied.with_context(|| {
                format!(
                    "nothing was restarted, because the binary could not be prepared on {}",
                    step.target
                )
            })?;
            println!("  {:width$}checked ({})", step.target, output::seconds(started.elapsed()));
            link_from = &step.before.folder;
        }
        Ok(())
    };
    let copies = futures::stream::iter(machines.into_values()).map(&copy_to_machine);
    copies.buffer_unordered(CONCURRENT_COPIES).try_collect().await
}

async fn copy(cluster: &Cluster, step: &Step<'_>, link_from: &str) -> Result<()> {
    let Source { name, binary, content } = step.source;
    // The first request has no data, and finds out how much the process has.
    let mut offset = 0;
    let mut data = Vec::new();
    let mut n_setbacks = 0;
    loop {
        let end = offset + data.len() as u64;
        let part = ReceiveBinary {
            sha256: binary.digest.to_string(),
            size_bytes: binary.size_bytes,
            offset,
            data: data.into(),
            link_from: link_from.to_owned(),
        };
        let received = cluster
            .call_with_retry(step.target, Action::Receive(part), RETRY_TIMEOUT)
            .await?
            .received_bytes;
        if received >= binary.size_bytes {
            break;
        }
        n_setbacks += u32::from(received < end);
        if n_setbacks > MAX_SETBACKS {
            bail!("the process keeps losing the parts of the binary that it has received");
        }
        offset = received;
        data = vec![0; (binary.size_bytes - offset).min(PART_BYTES as u64) as usize];
        content
            .read_exact_at(&mut data, offset)
            .with_context(|| format!("cannot read {}", name.display()))?;
    }
    let check = Action::Check(CheckBinary { sha256: binary.digest.to_string() });
    cluster.call_with_retry(step.target, check, RETRY_TIMEOUT).await?;
    Ok(())
}
