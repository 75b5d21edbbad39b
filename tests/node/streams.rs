//! kubectl exec, attach, port-forward and proxy, over whichever protocol the kubectl version uses.

use std::process::Stdio;
use std::time::Duration;

use futures::TryStreamExt as _;
use kontiki_proto::api::v2::exec_request::Input;
use kontiki_proto::api::v2::pod_service_client::PodServiceClient;
use kontiki_proto::api::v2::{ExecRequest, ExecStart, LogsRequest, exec_response};
use kontiki_runtime::{ExecSpec, Output, labels};
use kontiki_tests::runtime::processes;
use kontiki_tests::{Gateway, Kubectl, LocalCluster, eventually};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::workload::pod;

const SAMPLE: &str = "/kontiki-sample";
const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: kontiki-sample:v1
    ports: [{containerPort: 8080}]
    readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 1}
  - {name: echo, image: "kontiki-sample:v1", args: ["--echo"], stdin: true}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080}]
"#;

async fn start_pod(kubectl: &Kubectl) {
    kubectl.apply(PODS).await.unwrap();
    eventually("the pod is ready", || async {
        let pod = pod(kubectl, "web").await?;
        let conditions = pod["status"]["conditions"].as_array()?.clone();
        let mut start_pod = conditions.iter().filter(|it| it["type"] == "Ready");
        (start_pod.next()?["status"] == "True").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_attach_port_forward_and_proxy_work() {
    let cluster = LocalCluster::up(1, 1);
    check_streams(&cluster.kubectl()).await;
    check_grpc(&cluster).await;
    check_slow_reader(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_attach_port_forward_and_proxy_work_through_a_gateway() {
    let cluster = LocalCluster::up(1, 1);
    let gateway = Gateway::join(&cluster).await;
    check_streams(&gateway.kubectl()).await;
}

async fn check_streams(kubectl: &Kubectl) {
    start_pod(kubectl).await;
    tokio::join!(check_exec(kubectl), check_attach(kubectl), check_proxy(kubectl));
    check_port_forward(kubectl).await;
}

async fn check_exec(kubectl: &Kubectl) {
    let exec = ["exec", "web", "-c", "main", "--", SAMPLE];
    let run = |args: &[&'static str]| [&exec[..], args].concat();

    let output = kubectl.run(&run(&["--once", "hello", "world"])).await.unwrap();
    assert!(output.ends_with("says: hello world\n"), "{output}");
    let failed = kubectl.run(&run(&["--exit", "3"])).await.unwrap_err();
    assert!(failed.to_string().contains("exit code 3"), "{failed}");

    // More data than all buffers on the path hold, in both directions. Closing stdin ends the
    // command.
    let text = "0123456789abcdef\n".repeat(128 * 1024);
    let echo = ["exec", "-i", "web", "-c", "main", "--", SAMPLE, "--echo"];
    let echoed = kubectl.run_with(&echo, &text).await.unwrap();
    assert!(echoed == text, "{} of {} bytes", echoed.len(), text.len());

    let rejected = kubectl.run(&["exec", "web", "-c", "none", "--", "x"]).await;
    let rejected = rejected.unwrap_err().to_string();
    assert!(rejected.contains("container none is not valid for pod web"), "{rejected}");
}

async fn check_grpc(cluster: &LocalCluster) {
    let access = kontiki_client::kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let pods = PodServiceClient::new(kontiki_client::grpc::channel(&access).await.unwrap());
    let [namespace, pod, container] = ["default", "web", "main"].map(String::from);
    let exec = async |arguments: &[&str], input: &str| {
        let start = ExecStart {
            namespace: namespace.clone(),
            pod: pod.clone(),
            container: container.clone(),
            command: [&[SAMPLE], arguments].concat().into_iter().map(String::from).collect(),
            stdin: true,
            tty: false,
        };
        let inputs = [Input::Start(start), Input::Stdin(input.to_owned().into())];
        let requests = futures::stream::iter(inputs.map(|it| ExecRequest { input: Some(it) }));
        let mut responses = pods.clone().exec(requests).await.unwrap().into_inner();
        let mut output = Vec::new();
        loop {
            match responses.message().await.unwrap().unwrap().output.unwrap() {
                exec_response::Output::Stdout(data) => output.extend(data),
                exec_response::Output::Stderr(data) => panic!("{data:?}"),
                exec_response::Output::ExitCode(code) => return (output, code),
            }
        }
    };
    assert_eq!(exec(&["--exit", "3"], "").await.1, 3);
    let text = "0123456789abcdef\n".repeat(128 * 1024);
    let (echoed, code) = exec(&["--echo"], &text).await;
    assert!(echoed == text.as_bytes() && code == 0, "{} bytes, code {code}", echoed.len());

    let request = LogsRequest { namespace, pod, container, ..LogsRequest::default() };
    let log = pods.clone().logs(request).await.unwrap().into_inner();
    let log = log.map_ok(|it| it.data.to_vec()).try_concat().await.unwrap();
    assert!(String::from_utf8(log).unwrap().contains("listening on port 8080"));
}

/// Checks that a slow reader gets all output. When the command ends, the reader pauses for longer
/// than Docker waits.
async fn check_slow_reader(cluster: &LocalCluster) {
    let mut containers = cluster.containers().await.into_iter();
    let id = containers.find(|it| it.labels[labels::CONTAINER] == "echo").unwrap().id;
    let argv = [SAMPLE, "--line", "4"].map(String::from).into();
    let spec = ExecSpec { argv, stdout: true, ..ExecSpec::default() };
    let mut session = cluster.runtime("node-1").exec_session(&id, &spec).await.unwrap();
    let mut n_bytes = 0;
    let mut is_running = true;
    while let Some(Output::Stdout(bytes)) = session.streams.output.try_next().await.unwrap() {
        n_bytes += bytes.len();
        if is_running {
            tokio::time::sleep(Duration::from_millis(30)).await;
            is_running = processes(&id).len() > 1;
            if !is_running {
                tokio::time::sleep(Duration::from_secs(3)).await;
            }
        }
    }
    assert_eq!(n_bytes, (4 << 20) + " the end\n".len());
}

/// An attached container sees the end of its stdin.
async fn check_attach(kubectl: &Kubectl) {
    let reader = "run reader -i --restart=Never --image=kontiki-sample:v1 -- --echo";
    let reader: Vec<&str> = reader.split(' ').collect();
    let echoed = kubectl.run_with(&reader, "hello\n").await.unwrap();
    assert_eq!(echoed, "hello\n");
}

async fn check_proxy(kubectl: &Kubectl) {
    for path in ["pods/web:8080", "pods/web", "services/web:80", "services/web:http"] {
        let url = format!("/api/v1/namespaces/default/{path}/proxy/");
        let page = eventually("the proxy responds", || async {
            kubectl.run(&["get", "--raw", &url]).await.ok()
        })
        .await;
        let page: Value = serde_json::from_str(&page).unwrap();
        assert_eq!(page["pod"], "web", "{path}");
    }
    let url = "/api/v1/namespaces/default/pods/web:81/proxy/";
    let rejected = kubectl.run(&["get", "--raw", url]).await.unwrap_err().to_string();
    assert!(rejected.contains("error trying to reach service"), "{rejected}");
}

/// Fetches a page twice through a forwarded port, because closing one connection must not end the
/// forwarding.
async fn check_port_forward(kubectl: &Kubectl) {
    let mut forwarding = kubectl.command(&["port-forward", "pod/web", ":8080"]);
    let mut forwarding = forwarding.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(forwarding.stdout.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap().unwrap();
    let port = line.split(" -> ").next().unwrap().rsplit(':').next().unwrap();
    let port: u16 = port.parse().unwrap();
    for _ in 0..2 {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let request = "GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(r#""pod":"web""#), "{response}");
    }
    forwarding.kill().await.unwrap();
}
