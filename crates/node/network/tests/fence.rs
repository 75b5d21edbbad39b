//! Tests the firewall rules that cut a pod off from the network at a deadline (a fence). The test
//! uses the real kernel, and needs root.

#![cfg(system_tests)]

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use kontiki_base::clock::SystemClock;
use kontiki_network::linux::fence;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

#[tokio::test]
async fn pod_is_cut_off_when_either_clock_passes_the_deadline() {
    let mut pod = Command::new("unshare");
    pod.args(["--net", "sh", "-c", "ip link set lo up; echo; exec sleep infinity"]);
    let mut pod = pod.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    pod.stdout.as_mut().unwrap().read_u8().await.unwrap();
    let namespace = PathBuf::from(format!("/proc/{}/ns/net", pod.id().unwrap()));
    let is_open = async || {
        let mut send = Command::new("nsenter");
        send.arg(format!("--net={}", namespace.display()));
        send.args(["bash", "-c", "echo >/dev/udp/127.0.0.1/9"])
            .output()
            .await
            .unwrap()
            .status
            .success()
    };
    let hour = Duration::from_secs(3600);
    let now_s = SystemClock::shared().unix_ms() / 1000;
    for (remaining, unix_s) in [(Duration::ZERO, now_s + 3600), (hour, now_s + 1)] {
        fence::set(&namespace, "pvc-1.btrfs", hour, now_s + 3600).await.unwrap();
        assert!(is_open().await);
        fence::set(&namespace, "pvc-1.btrfs", remaining, unix_s).await.unwrap();
        while is_open().await {}
    }
    fence::remove(&namespace, "pvc-1.btrfs").await.unwrap();
    assert!(is_open().await);
}
