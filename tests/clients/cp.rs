//! `kubectl cp`. It runs `tar` in the container, and our sample images have none, so the test
//! builds one from Debian's busybox.

use std::path::Path;
use std::process::Command;

use kontiki_tests::Kubectl;

const MAKE_ARCHIVE: &str = "mkdir -p bin && cp /bin/busybox bin/ && for it in tar sleep cat; do ln -sf busybox bin/$it; done \
                            && tar -c bin";

/// Copies a directory into a container, and one of its files back out.
pub async fn check_cp(kubectl: &Kubectl) {
    let dir = tempfile::tempdir().unwrap();
    let sh = |script: &str| {
        let status = Command::new("sh").args(["-c", script]).current_dir(dir.path()).status();
        assert!(status.unwrap().success(), "{script}");
    };
    // Tests that run at the same time share the engine.
    let reference = format!("kontiki-test-tar:{}", std::process::id());
    sh(&format!("{MAKE_ARCHIVE} | docker import - {reference}"));
    let image = format!("--image={reference}");
    let run = ["run", "copied", &image, "--command", "--", "/bin/sleep", "600"];
    kubectl.run(&run).await.unwrap();
    let ready = ["wait", "--for=condition=Ready", "pod/copied", "--timeout=60s"];
    kubectl.run(&ready).await.unwrap();
    sh("mkdir -p sent/below && printf hello >sent/below/file");
    let path = |name: &str| dir.path().join(name).display().to_string();
    kubectl.run(&["cp", &path("sent"), "copied:/taken"]).await.unwrap();
    let read = ["exec", "copied", "--", "cat", "/taken/below/file"];
    assert_eq!(kubectl.run(&read).await.unwrap(), "hello");
    kubectl.run(&["cp", "copied:/taken/below/file", &path("back")]).await.unwrap();
    assert_eq!(std::fs::read_to_string(dir.path().join("back")).unwrap(), "hello");
    check_malicious_tar(kubectl, dir.path()).await;
    let delete = ["delete", "pod", "copied", "--grace-period=1"];
    kubectl.run(&delete).await.unwrap();
    sh(&format!("docker rmi {reference} >/dev/null"));
}

/// Builds a tar header without the path checks of the `tar` crate.
fn unchecked_header(name: &str, kind: tar::EntryType, link: &str) -> tar::Header {
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_size(if kind.is_file() { 4 } else { 0 });
    let raw = header.as_old_mut();
    raw.name[..name.len()].copy_from_slice(name.as_bytes());
    raw.linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_cksum();
    header
}

/// Replaces the container's `tar` with one whose entries escape the target directory. Kontiki only
/// relays the archive, and kubectl extracts only the entries that stay inside.
async fn check_malicious_tar(kubectl: &Kubectl, dir: &Path) {
    use tar::EntryType::{Link, Regular, Symlink};
    let outside = dir.join("outside");
    std::fs::create_dir(&outside).unwrap();
    let to = outside.to_str().unwrap();
    let mut archive = tar::Builder::new(Vec::new());
    for (name, kind, link) in [
        ("bait/good", Regular, ""),
        ("bait/../../outside/dots", Regular, ""),
        ("bait/link", Symlink, to),
        ("bait/link/by-link", Regular, ""),
        ("bait/hard", Link, "../../sent/below/file"),
        ("bait/hard", Regular, ""),
        // This entry is last because kubectl stops reading at it.
        (&format!("{to}/absolute"), Regular, ""),
    ] {
        let data: &[u8] = if kind.is_file() { b"evil" } else { b"" };
        archive.append(&unchecked_header(name, kind, link), data).unwrap();
    }
    std::fs::write(dir.join("hostile.tar"), archive.into_inner().unwrap()).unwrap();
    let path = |name: &str| dir.join(name).display().to_string();
    let send = ["cp", &path("hostile.tar"), "copied:/hostile.tar"];
    kubectl.run(&send).await.unwrap();
    let script = "/bin/busybox rm /bin/tar; printf '#!/bin/busybox sh\ncat /hostile.tar\n' >/bin/tar; \
                  /bin/busybox chmod +x /bin/tar";
    let replace = ["exec", "copied", "--", "/bin/busybox", "sh", "-c", script];
    kubectl.run(&replace).await.unwrap();
    // kubectl may either fail or skip the bad entries.
    let _ = kubectl.run(&["cp", "copied:/bait", &path("got/bait")]).await;
    let good = std::fs::read_to_string(dir.join("got/bait/good")).unwrap();
    assert_eq!(good, "evil", "the replaced tar did not run");
    let escaped: Vec<_> = std::fs::read_dir(&outside).unwrap().collect();
    assert!(escaped.is_empty(), "{escaped:?}");
    let sent = std::fs::read_to_string(dir.join("sent/below/file")).unwrap();
    assert_eq!(sent, "hello");
}
