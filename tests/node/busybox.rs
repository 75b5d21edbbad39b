//! A busybox image for tests that need a shell or network tools in a pod.

use std::process::{Command, Stdio};

use kontiki_tests::{Kubectl, run_checked};

/// An image that holds only Debian's static busybox.
pub const IMAGE: &str = "kontiki-test-busybox:v1";

pub fn load_busybox() {
    let mut tar = Command::new("tar")
        .args(["-C", "/", "-c", "bin/busybox"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let archive = tar.stdout.take().unwrap();
    run_checked(Command::new("docker").args(["import", "-", IMAGE]).stdin(archive));
    assert!(tar.wait().unwrap().success());
}

/// Runs a busybox applet in a pod.
pub async fn run_in(kubectl: &Kubectl, pod: &str, applet: &[&str]) -> Option<String> {
    let args = [&["exec", pod, "--", "/bin/busybox"], applet].concat();
    kubectl.run(&args).await.ok()
}

/// Fetches a page from within a pod. The result is empty if nothing responds, and `None` if the
/// exec fails.
pub async fn page_at(kubectl: &Kubectl, pod: &str, address: &str, port: u16) -> Option<String> {
    let get = "/bin/busybox printf 'GET / HTTP/1.0\\r\\n\\r\\n'";
    let script = format!("{get} | /bin/busybox nc -w 2 {address} {port}; echo; echo done");
    let output = run_in(kubectl, pod, &["sh", "-c", &script]).await?;
    let page = output.strip_suffix("\ndone\n")?;
    Some(page.lines().last().unwrap_or_default().to_owned())
}
