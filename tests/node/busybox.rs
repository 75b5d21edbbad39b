//! A busybox image for tests that need a shell or network tools in a pod.

use kontiki_tests::Kubectl;
pub use kontiki_tests::runtime::{BUSYBOX_IMAGE as IMAGE, load_busybox};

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
