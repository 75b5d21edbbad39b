//! Tests of logs, probes, exec and attach on a real containerd.

use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_base::limits::CONTAINER_LOG_BYTES;
use kontiki_runtime::{
    AttachSpec, ContainerSpec, Error, ExecResult, ExecSpec, LogOptions, Output, Runtime as _,
    Session, Size,
};
use tokio::io::AsyncWriteExt as _;

use crate::node::{Node, container, path, pod, sh, until};

/// Sends the input and closes it, and returns both outputs and the exit code.
async fn finish(mut session: Session, input: &[u8]) -> (String, String, Result<i32, Error>) {
    let write = async {
        session.streams.input.write_all(input).await.expect("the input is sent");
        session.streams.input.shutdown().await.expect("the input is closed");
    };
    let ((), output) = tokio::join!(write, session.streams.output.try_collect::<Vec<_>>());
    let mut stdout = String::new();
    let mut stderr = String::new();
    for chunk in output.expect("the output ends cleanly") {
        match chunk {
            Output::Stdout(bytes) => stdout.push_str(&String::from_utf8_lossy(&bytes)),
            Output::Stderr(bytes) => stderr.push_str(&String::from_utf8_lossy(&bytes)),
        }
    }
    (stdout, stderr, session.exit_code.await)
}

#[tokio::test]
async fn followed_log_loses_nothing_in_a_rotation_and_goes_with_its_container() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let script = format!(
        "trap 'printf last; exit' TERM; head -c {CONTAINER_LOG_BYTES} /dev/zero | tr '\\0' x; \
         echo; echo up; sleep 600 & wait"
    );
    let id = node.run(&container(&sandbox, "app", &script)).await;
    node.wait_for_log(&id, "up").await;
    let options = LogOptions { follow: true, tail_lines: Some(1), ..LogOptions::default() };
    let followed = node.cri.logs(&id, &options).await.unwrap();
    let _events = node.cri.events(Vec::new()).await.unwrap();
    let files = ["0.log.1", "0.log"].map(|name| path("logs/ns_web_uid/app").join(name));
    until("the rotation", async || files.iter().all(|it| it.exists()).then_some(())).await;
    node.cri.kill(&id, "SIGTERM").await.unwrap();
    assert_eq!(followed.try_collect::<Vec<_>>().await.unwrap().concat(), b"up\nlast");
    let whole = node.log(&id, &LogOptions::default()).await;
    assert!(whole == "x".repeat(CONTAINER_LOG_BYTES) + "\nup\nlast");
    node.cri.remove(&id).await.unwrap();
    assert!(!path("logs/ns_web_uid").exists());
}

#[tokio::test]
async fn commands_report_their_result_and_lose_their_children_when_abandoned() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let id = node.run(&container(&sandbox, "app", "exec sleep 600")).await;
    let result = node.cri.probe(&id, &sh("echo a >&2; exit 3")).await;
    assert_eq!(result, Ok(ExecResult { code: 3, output: "a\n".into() }));
    assert_eq!(node.sh(&id, "head -c 1000000 /dev/zero").await.len(), 10 * 1024);
    assert!(matches!(node.cri.exec(&id, &["absent".into()]).await, Err(Error::Refused(_))));
    // A hook may leave a process behind that keeps the output open.
    assert_eq!(node.sh(&id, "sleep 700 & echo started").await, "started\n");

    let argv = sh("sleep 800; true");
    let children = async |expected: &str| {
        let count = async || node.sh(&id, "ps | grep -c '[s]leep 800'").await;
        until(expected, async || (count().await == expected).then_some(())).await;
    };
    for abandoned in [node.cri.probe(&id, &argv), node.cri.exec(&id, &argv)] {
        tokio::select! {
            result = abandoned => panic!("{result:?}"),
            () = children("2\n") => {}
        }
        children("0\n").await;
    }
    assert_eq!(node.sh(&id, "ps | grep -c '[s]leep 700'").await, "1\n");
    assert_eq!(path("cri/exec").read_dir().unwrap().count(), 0);
    let created = node.cri.create(&container(&sandbox, "created", "")).await.unwrap();
    assert!(matches!(node.cri.exec(&created, &argv).await, Err(Error::Conflict(_))));
}

#[tokio::test]
async fn sessions_carry_input_output_sizes_and_exit_codes() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let spec =
        ContainerSpec { stdin: true, stdin_once: true, ..container(&sandbox, "app", "wc -c") };
    let id = node.run(&spec).await;
    let exec = async |argv, stdin, tty| {
        let spec = ExecSpec { argv, stdin, stdout: true, stderr: true, tty };
        node.cri.exec_session(&id, &spec).await.unwrap()
    };
    let session = exec(sh("wc -c; echo e >&2; exit 4"), true, false).await;
    assert_eq!(finish(session, &vec![0; 1 << 20]).await, ("1048576\n".into(), "e\n".into(), Ok(4)));
    let (.., failed) = finish(exec(vec!["absent".into()], false, false).await, b"").await;
    assert!(matches!(&failed, Err(Error::Refused(it)) if it.contains("absent")), "{failed:?}");

    let script = "until [ \"$(stty size 2>&1)\" = '30 90' ]; do sleep 0.05; done; echo sized";
    let session = exec(sh(script), false, true).await;
    (session.resize)(Size { width: 90, height: 30 }).await.unwrap();
    assert_eq!(finish(session, b"").await, ("sized\r\n".into(), String::new(), Ok(0)));

    let spec = AttachSpec { stdin: true, stdout: true, stderr: true, tty: false };
    let mut attached = node.cri.attach(&id, &spec).await.unwrap();
    attached.streams.input.write_all(b"abc").await.unwrap();
    attached.streams.input.shutdown().await.unwrap();
    let output = attached.streams.output.next().await;
    assert_eq!(output, Some(Ok(Output::Stdout("3\n".into()))));
}
