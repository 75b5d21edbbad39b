//! `kontiki compose cp`: copies files between this machine and a service's containers.
//!
//! The Kubernetes API cannot copy files, but it can run commands in a container. This module
//! therefore runs `sh` there to inspect paths, and `tar` to pack and unpack files. Archives are
//! streamed.

mod pack;
mod paths;
mod unpack;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use kontiki_client::api::ApiClient;
use kontiki_client::exec::Input;
use kontiki_client::typed;
use kontiki_pod_options::exec::Request;
use tokio::sync::{mpsc, oneshot};

use self::paths::{Found, Kind, Operand, Source};
use crate::cluster::{Cluster, Replica};
use crate::exec::{self, Connection, INPUT_BYTES};

/// A script that prints up to three lines: whether it runs as root, the type of the file `$1`, and
/// the target of that file if it is a link.
const INSPECT: &str = r#"exec 2>/dev/null
command -v tar >/dev/null || exit 127
if [ -O / ]; then echo root; else echo user; fi
if [ -d "$1" ]; then echo directory; elif [ -f "$1" ]; then echo file
elif [ -e "$1" ]; then echo special; else echo missing; fi
if [ -L "$1" ]; then readlink -f "$1" || echo "$1"; fi"#;

#[derive(Debug, Default, clap::Args)]
pub struct CpArgs {
    /// SERVICE:PATH, a local path, or - for a tar archive on standard input
    pub source: String,
    /// SERVICE:PATH, a local path, or - for a tar archive on standard output
    pub destination: String,
    /// Container of the service, counted from 1 [default: copy from the first one, and to all]
    #[arg(long)]
    pub index: Option<usize>,
    /// Keep the owners of files that are copied into a container
    #[arg(short, long)]
    pub archive: bool,
    /// Copy the target if the source is a symbolic link
    #[arg(short = 'L', long)]
    pub follow_link: bool,
}

pub async fn run(cluster: &Cluster, api: &ApiClient, args: &CpArgs) -> Result<()> {
    match (Operand::parse(&args.source)?, Operand::parse(&args.destination)?) {
        (Operand::Local(local), Operand::Service(service, path)) => {
            let replicas = containers(cluster, service, args.index).await?;
            upload(api, &replicas, local, &path, args).await
        }
        (Operand::Service(service, path), Operand::Local(local)) => {
            let replicas = containers(cluster, service, args.index).await?;
            let replica = replicas.iter().find(|it| is_running(it)).unwrap_or(&replicas[0]);
            download(api, replica, &path, local, args.follow_link).await
        }
        (Operand::Service(..), Operand::Service(..)) => {
            bail!("cannot copy between services. Copy to this machine first.")
        }
        _ => bail!("either the source or the destination must be SERVICE:PATH"),
    }
}

/// Returns the containers of a service, or only the one at `index`. Fails if there is none.
async fn containers(
    cluster: &Cluster,
    service: &str,
    index: Option<usize>,
) -> Result<Vec<Replica>> {
    let mut replicas = cluster.replicas(&[service.to_owned()]).await?;
    replicas.retain(|it| {
        it.pod.metadata.deletion_timestamp.is_none() && index.is_none_or(|index| it.index == index)
    });
    let which = index.map(|index| format!(" {index}")).unwrap_or_default();
    ensure!(
        !replicas.is_empty(),
        "service {service} has no container{which}. See `kontiki compose ps --all`."
    );
    Ok(replicas)
}

fn is_running(replica: &Replica) -> bool {
    replica.status().and_then(typed::running).is_some()
}

/// A path in a container.
struct Remote<'a> {
    replica: &'a Replica,
    found: Found,
    /// Whether the node runs commands as root on request.
    can_switch_user: bool,
    is_root: bool,
}

impl<'a> Remote<'a> {
    /// Finds out what exists at `path`. Commands run as root, as with `docker cp`. If the node or
    /// the pod does not allow that, they run as the container's user.
    async fn inspect(api: &ApiClient, replica: &'a Replica, path: &str) -> Result<Self> {
        let name = replica.name();
        ensure!(is_running(replica), "{name} is not running. `cp` needs a running container.");
        let path = paths::trim(path);
        let command = ["sh", "-c", INSPECT, "sh", path].map(String::from);
        let as_root = Request::RunAs { user: "0", command: &command }.to_words();
        let url = replica.path("exec");
        let mut result = exec::capture(api, &url, &as_root, &[]).await;
        let can_switch_user = matches!(result, Ok((0, _)));
        if !can_switch_user {
            result = exec::capture(api, &url, &command, &[]).await;
        }
        let needed = || format!("failed to inspect {name} (`cp` needs sh and tar in the image)");
        let (code, output) = result.with_context(needed)?;
        ensure!(code == 0, "{}", needed());
        let (is_root, found) = parse_inspection(path, &output)
            .with_context(|| format!("sh in {name} printed {output:?} instead of a file type"))?;
        Ok(Self { replica, found, can_switch_user, is_root })
    }

    /// Runs `tar` in the container. `channel` supplies its input, and `write` gets its output.
    async fn tar(
        &self,
        api: &ApiClient,
        arguments: &[&str],
        channel: Option<(mpsc::Sender<Input>, mpsc::Receiver<Input>)>,
        write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<()> {
        let mut command =
            Vec::from_iter(["tar"].iter().chain(arguments).map(|it| (*it).to_owned()));
        if self.can_switch_user {
            command = Request::RunAs { user: "0", command: &command }.to_words();
        }
        let url = self.replica.path("exec");
        let connection = Connection::open(api, &url, &command, channel.is_some(), false).await?;
        let (sender, input) = channel.unwrap_or_else(|| mpsc::channel(1));
        let (code, errors) = connection.stream(sender, input, write).await?;
        let name = self.replica.name();
        ensure!(code == 0, "tar failed in {name} with exit code {code}: {}", errors.trim());
        Ok(())
    }
}

fn parse_inspection(path: &str, output: &str) -> Option<(bool, Found)> {
    let (user, rest) = output.split_once('\n')?;
    let (kind, target) = rest.split_once('\n')?;
    let kind = match kind {
        "directory" => Kind::Directory,
        "file" => Kind::File,
        "special" => Kind::Special,
        "missing" => Kind::Missing,
        _ => return None,
    };
    let target = target.strip_suffix('\n').map(PathBuf::from);
    Some((user == "root", Found { path: path.into(), kind, target }))
}

fn utf8(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}

async fn upload(
    api: &ApiClient,
    replicas: &[Replica],
    local: &str,
    path: &str,
    args: &CpArgs,
) -> Result<()> {
    let source = (local != "-").then(|| Source::new(local, Found::local(local)?, args.follow_link));
    let source = source.transpose()?;
    // All containers are checked before any is changed.
    let remotes = try_join_all(replicas.iter().map(|it| Remote::inspect(api, it, path))).await?;
    let mut places = Vec::new();
    for remote in &remotes {
        let name = remote.replica.name();
        ensure!(
            remote.is_root || !args.archive,
            "--archive needs root in {name}, but commands there run as another user"
        );
        let place = paths::place(source.as_ref(), path, &remote.found);
        places.push(place.with_context(|| format!("cannot copy to {name}"))?);
    }
    let Some(source) = source else {
        // Standard input can only be read once, so all containers get it together.
        let targets = Vec::from_iter(remotes.iter().zip(places.iter().map(|it| it.0.as_path())));
        let copy = |writer: &mut Fanout| Ok(io::copy(&mut io::stdin(), writer).map(drop)?);
        return extract(api, &targets, args.archive, copy).await;
    };
    for (remote, (directory, name)) in remotes.iter().zip(places) {
        let root = source.path.clone();
        let write = move |writer: &mut Fanout| pack::write(writer, &root, &name);
        extract(api, &[(remote, directory.as_path())], args.archive, write).await?;
        eprintln!("Copied {local} to {}:{path}", remote.replica.name());
    }
    Ok(())
}

/// Unpacks the archive that `produce` writes into a directory of each container.
async fn extract(
    api: &ApiClient,
    targets: &[(&Remote<'_>, &Path)],
    keeps_owners: bool,
    produce: impl FnOnce(&mut Fanout) -> Result<()> + Send + 'static,
) -> Result<()> {
    let mut fanout = Fanout(Vec::new());
    let mut commands = Vec::new();
    for &(remote, directory) in targets {
        let mut arguments = vec!["-x", "-p", "-f", "-", "-C", utf8(directory)?];
        arguments.extend((!keeps_owners).then_some("-o"));
        let channel = mpsc::channel(1);
        fanout.0.push(channel.0.clone());
        commands.push(async move { remote.tar(api, &arguments, Some(channel), |_| Ok(())).await });
    }
    let (report, failed) = oneshot::channel();
    // Nothing waits for this thread, because a read of standard input cannot be cancelled.
    std::thread::spawn(move || match produce(&mut fanout) {
        Ok(()) => fanout.send(|| Input::CloseStdin),
        Err(error) => drop(report.send(error)),
    });
    tokio::select! {
        biased;
        results = try_join_all(commands) => results.map(drop),
        Ok(error) = failed => Err(error),
    }
}

/// Writes to the input of several commands, and skips those that have ended.
struct Fanout(Vec<mpsc::Sender<Input>>);

impl Fanout {
    fn send(&mut self, message: impl Fn() -> Input) {
        self.0.retain(|sender| sender.blocking_send(message()).is_ok());
    }
}

impl io::Write for Fanout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(INPUT_BYTES)];
        self.send(|| Input::Stdin(chunk.to_vec()));
        if self.0.is_empty() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(chunk.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn download(
    api: &ApiClient,
    replica: &Replica,
    path: &str,
    local: &str,
    follows_link: bool,
) -> Result<()> {
    let remote = Remote::inspect(api, replica, path).await?;
    let source = Source::new(path, remote.found.clone(), follows_link)
        .with_context(|| format!("cannot copy from {}", replica.name()))?;
    let (parent, member) = source.split();
    let arguments = ["-c", "-f", "-", "-C", utf8(parent)?, "--", utf8(member)?];
    if local == "-" {
        remote.tar(api, &arguments, None, |bytes| io::stdout().write_all(bytes)).await?;
        return Ok(io::stdout().flush()?);
    }
    let (directory, name) = paths::place(Some(&source), local, &Found::local(local)?)?;
    ensure!(directory.is_dir(), "the directory {} does not exist", directory.display());
    let (reader, mut writer) = io::pipe()?;
    let member = member.to_owned();
    let unpacking =
        tokio::task::spawn_blocking(move || unpack::read(reader, &member, &directory, &name));
    let mut is_refused = false;
    let write = |bytes: &[u8]| writer.write_all(bytes).inspect_err(|_| is_refused = true);
    let packed = remote.tar(api, &arguments, None, write).await;
    drop(writer);
    let unpacked = unpacking.await?.with_context(|| format!("failed to copy to {local}"));
    // A failure on one side makes the other side fail too. Report the side that failed first.
    if is_refused { unpacked.and(packed) } else { packed.and(unpacked) }?;
    eprintln!("Copied {}:{path} to {local}", replica.name());
    Ok(())
}

#[cfg(test)]
#[cfg(system_tests)]
mod tests {
    use super::*;

    #[test]
    fn shell_and_this_machine_agree_about_paths() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::write(root.join("a file"), "").unwrap();
        std::os::unix::fs::symlink("a file", root.join("link")).unwrap();
        std::os::unix::fs::symlink("missing", root.join("dangling")).unwrap();
        for name in ["a file", "link", "dangling", "missing", ".", "/dev/null"] {
            let path = root.join(name);
            let path = paths::trim(path.to_str().unwrap());
            let mut shell = std::process::Command::new("sh");
            let output = shell.args(["-c", INSPECT, "sh", path]).output().unwrap().stdout;
            let (_, found) = parse_inspection(path, str::from_utf8(&output).unwrap()).unwrap();
            assert_eq!(found, Found::local(path).unwrap(), "{name}");
        }
    }
}
