//! The image of node containers. Nothing is pulled: it is made of this program and this machine's
//! `nft`, with their libraries. `scripts/lib/package.sh` gives the release's image the same layout.

use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_network::container::NFT_DIR;
use kontiki_runtime::docker::Docker;
use tokio::process::Command;
use tokio::sync::mpsc;

use super::own;

const REPOSITORY: &str = "kontiki-node";
const PROGRAM_DIR: &str = "kontiki";
/// The path of the `kontiki` binary in the image.
pub(super) const PROGRAM: &str = "/kontiki/kontiki";
/// The running `kontiki` binary, even if its file has been replaced.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// Where `nft` is installed. Only root's `PATH` contains these.
const SYSTEM_DIRS: [&str; 3] = ["/usr/local/sbin", "/usr/sbin", "/sbin"];
const CHUNK_BYTES: usize = 1 << 20;
const QUEUED_CHUNKS: usize = 4;

/// The variable with which the program finds its libraries in the image.
pub(super) fn library_path() -> String {
    format!("LD_LIBRARY_PATH=/{PROGRAM_DIR}")
}

/// The prefix of the references of a cluster's images. Clusters share no images, so that each can
/// delete its own.
pub(super) fn prefix(cluster_id: &str) -> String {
    format!("{REPOSITORY}:{cluster_id}-")
}

/// The path of `nft` on this machine.
pub fn find_nft() -> Result<PathBuf> {
    if own::is_in_release_image() {
        return Ok(Path::new("/").join(NFT_DIR).join("nft"));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(SYSTEM_DIRS.map(PathBuf::from));
    let found = dirs.map(|dir| dir.join("nft")).find(|it| it.is_file());
    found.context(
        "nodes need the program nft, which this machine lacks. Install the package nftables.",
    )
}

pub(super) struct NodeImage {
    /// The path of each file in the image, and on this machine.
    files: Vec<(PathBuf, PathBuf)>,
    tag: String,
}

impl NodeImage {
    pub async fn find(cluster_id: &str) -> Result<Self> {
        let mut files = Vec::new();
        for (dir, program) in [(PROGRAM_DIR, OWN_PROGRAM.into()), (NFT_DIR, find_nft()?)] {
            let Libraries { loader, by_name } = Libraries::of(&program).await?;
            let at = |name: &str| Path::new(dir).join(name);
            files.push((at(dir), program));
            files.extend(by_name.into_iter().map(|(name, path)| (at(&name), path)));
            files.extend(loader.map(|loader| match loader.strip_prefix("/") {
                // The engine starts this program, so its loader must be where the kernel looks for
                // it.
                Ok(usual) if dir == PROGRAM_DIR => (usual.to_owned(), loader.clone()),
                _ => (at("ld.so"), loader.clone()),
            }));
        }
        // Hash only the metadata, because reading all files would slow down every start.
        let mut hasher = DefaultHasher::new();
        for (name, path) in &files {
            let found =
                path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
            (name, found.len(), found.modified()?).hash(&mut hasher);
        }
        let tag = format!("{cluster_id}-{:016x}", hasher.finish());
        Ok(Self { files, tag })
    }

    pub fn reference(&self) -> String {
        format!("{REPOSITORY}:{}", self.tag)
    }

    pub async fn import(self, engine: &Docker) -> Result<()> {
        let Self { files, tag } = self;
        let (sender, mut receiver) = mpsc::channel(QUEUED_CHUNKS);
        tokio::task::spawn_blocking(move || {
            let writer = BufWriter::with_capacity(CHUNK_BYTES, Chunks(sender.clone()));
            // An error must reach the engine, which would otherwise make an image of the files so
            // far.
            if let Err(error) = write_archive(&files, writer) {
                let _ = sender.blocking_send(Err(error));
            }
        });
        let archive = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
        Ok(engine.import(REPOSITORY, &tag, archive.boxed()).await?)
    }
}

fn write_archive(files: &[(PathBuf, PathBuf)], writer: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(writer);
    for (name, path) in files {
        let file = File::open(path)?;
        let mut header = header(file.metadata()?.len(), 0o755);
        archive.append_data(&mut header, name, file)?;
    }
    archive.into_inner()?.flush()
}

/// The header of a regular file that belongs to root.
pub(super) fn header(size: u64, mode: u32) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(size);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header
}

struct Chunks(mpsc::Sender<io::Result<Bytes>>);

impl Write for Chunks {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(chunk)));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The dynamic loader and the shared libraries of a program; empty if it is linked statically.
#[derive(Debug, Default, PartialEq, Eq)]
struct Libraries {
    loader: Option<PathBuf>,
    by_name: Vec<(String, PathBuf)>,
}

impl Libraries {
    /// Asks the dynamic loader, as `ldd` does. A static program has no loader, and only prints its
    /// version.
    async fn of(program: &Path) -> Result<Self> {
        let mut command = Command::new(program);
        command.arg("--version").env("LD_TRACE_LOADED_OBJECTS", "1");
        let nft_dir = Path::new("/").join(NFT_DIR);
        if program.starts_with(&nft_dir) {
            command.env("LD_LIBRARY_PATH", nft_dir);
        }
        let output = command.env_remove("LD_PRELOAD").output().await;
        let failed = || format!("cannot list the libraries of {}", program.display());
        let output = output.with_context(failed)?;
        Self::parse(&String::from_utf8_lossy(&output.stdout)).with_context(failed)
    }

    fn parse(listing: &str) -> Result<Self> {
        let mut found = Self::default();
        for line in listing.lines().filter_map(|line| line.strip_prefix('\t')) {
            let entry = line.rsplit_once(" (0x").map_or(line, |(entry, _)| entry);
            match entry.split_once(" => ") {
                Some((name, "not found")) => bail!("{name} is missing"),
                Some((name, path)) if !name.starts_with('/') => {
                    found.by_name.push((name.to_owned(), path.into()));
                }
                Some((path, _)) => found.loader = Some(path.into()),
                None if entry.starts_with('/') => found.loader = Some(entry.into()),
                // The kernel provides the vDSO.
                None => {}
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listings_of_the_loader_are_parsed() {
        let start = "\tlinux-vdso.so.1 (0x00007f)\n\tlibc.so.6 => /my libs/libc.so.6 (0x00007f)\n";
        for loader in ["/lib64/ld.so.2", "/lib64/ld.so.2 => /usr/lib64/ld.so.2"] {
            let expected = Libraries {
                loader: Some("/lib64/ld.so.2".into()),
                by_name: vec![("libc.so.6".into(), "/my libs/libc.so.6".into())],
            };
            let found = Libraries::parse(&format!("{start}\t{loader} (0x00007f)\n"));
            assert_eq!(found.unwrap(), expected);
        }
        let of_static_program = Libraries::parse("nftables v1.0.6 (Lester Gooch #5)\n");
        assert_eq!(of_static_program.unwrap(), Libraries::default());
        let error = Libraries::parse("\tlibmnl.so.0 => not found\n").unwrap_err();
        assert_eq!(error.to_string(), "libmnl.so.0 is missing");
    }
}
