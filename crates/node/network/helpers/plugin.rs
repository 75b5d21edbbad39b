//! The CNI plugin `kontiki`, which passes its request to the agent of the pod.
//!
//! All agents of a machine share one copy, whatever their versions, so this protocol must not
//! change:
//!
//! - `/run/kontiki/cni/POD_UID` is a link to the socket of the pod's agent.
//! - The request consists of the `VARIABLES` and the network configuration, separated by NUL bytes.
//!   It ends when the plugin closes its half of the connection.
//! - The response is `0` for success or `1` for failure, followed by the plugin's output.
//!
//! The build script compiles this file with plain rustc, so it can only use the standard library.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

const LINK_DIR: &str = "/run/kontiki/cni";
const VARIABLES: [&str; 5] =
    ["CNI_COMMAND", "CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_ARGS"];
const VERSIONS: &str =
    r#"{"cniVersion":"1.0.0","supportedVersions":["0.3.0","0.3.1","0.4.0","1.0.0"]}"#;
const TIMEOUT: Duration = Duration::from_secs(60);
/// A stopped agent must not hold up the removal of a sandbox.
const DEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Error codes of the CNI specification.
const INVALID_VARIABLE: u32 = 4;
const TRY_AGAIN_LATER: u32 = 11;

fn main() -> ExitCode {
    let (is_success, output) = run(&variable("CNI_COMMAND"));
    let is_written = io::stdout().write_all(format!("{output}\n").as_bytes()).is_ok();
    if is_success && is_written { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run(command: &str) -> (bool, String) {
    match (command, pod_uid()) {
        ("VERSION", _) => (true, VERSIONS.to_owned()),
        ("DEL", uid) => {
            // Without the agent, the pod's link disappears with its namespace.
            let _ = uid.map(|uid| ask_agent(&uid, DEL_TIMEOUT));
            (true, String::new())
        }
        ("ADD" | "CHECK", Some(uid)) => ask_agent(&uid, TIMEOUT).unwrap_or_else(|error| {
            let message = format!("no Kontiki agent answers for the pod {uid}: {error}");
            failure(TRY_AGAIN_LATER, &message)
        }),
        ("ADD" | "CHECK", None) => failure(
            INVALID_VARIABLE,
            "CNI_ARGS has no valid K8S_POD_UID. This plugin only connects the pods of Kontiki.",
        ),
        _ => failure(INVALID_VARIABLE, "invalid CNI_COMMAND: expected ADD, CHECK, DEL or VERSION"),
    }
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn pod_uid() -> Option<String> {
    let arguments = variable("CNI_ARGS");
    let uid = arguments.split(';').find_map(|pair| pair.strip_prefix("K8S_POD_UID="))?;
    let is_valid = !uid.is_empty() && uid.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-');
    is_valid.then(|| uid.to_owned())
}

fn ask_agent(pod_uid: &str, timeout: Duration) -> io::Result<(bool, String)> {
    let mut agent = UnixStream::connect(format!("{LINK_DIR}/{pod_uid}"))?;
    agent.set_read_timeout(Some(timeout))?;
    agent.set_write_timeout(Some(timeout))?;
    agent.write_all(VARIABLES.map(|name| variable(name) + "\0").concat().as_bytes())?;
    io::copy(&mut io::stdin(), &mut agent)?;
    agent.shutdown(Shutdown::Write)?;
    let mut response = String::new();
    agent.read_to_string(&mut response)?;
    let (status, output) = response.split_at_checked(1).ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((status == "0", output.to_owned()))
}

fn failure(code: u32, message: &str) -> (bool, String) {
    let message = message.replace(['"', '\\'], "'");
    (false, format!(r#"{{"cniVersion":"1.0.0","code":{code},"msg":"{message}"}}"#))
}
