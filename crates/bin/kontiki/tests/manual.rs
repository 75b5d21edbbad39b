//! Runs `kontiki help` in the real binary, without a cluster, a kubeconfig or a home directory.

use std::process::{Command, Output};

fn help(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kontiki"));
    command.env_clear().current_dir("/").arg("help").args(arguments);
    command
}

fn run(arguments: &[&str]) -> Output {
    help(arguments).output().expect("the binary starts")
}

fn stdout(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn prints_a_page_or_one_section() {
    let page = stdout(&["operate/lost-quorum"]);
    assert!(page.starts_with("# Recover from a lost quorum\n"), "{page}");
    assert!(page.contains("(kontiki help operate/replace-replica)"), "{page}");
    let section = stdout(&["lost-quorum#salvage-a-damaged-log"]);
    assert!(section.starts_with("## Salvage a damaged log\n"), "{section}");
    assert!(page.contains(&section));
}

#[test]
fn command_wins_over_a_page_and_points_to_it() {
    let text = stdout(&["upgrade"]);
    assert!(text.contains("Usage: kontiki upgrade"), "{text}");
    assert!(text.lines().last().unwrap().contains("kontiki help operate/upgrade"), "{text}");
    assert!(stdout(&["member", "recover"]).contains("Usage: kontiki member recover"));
    assert!(stdout(&[]).contains("First steps:"));
}

#[test]
fn lists_and_searches_the_pages() {
    let list = stdout(&["--list"]);
    for page in kontiki_manual::pages() {
        assert!(list.contains(page.topic) && list.contains(page.title), "{}", page.topic);
    }
    let results = stdout(&["--search", "salvage", "damaged", "log"]);
    let best = "kontiki help operate/lost-quorum#salvage-a-damaged-log\n";
    assert!(results.starts_with(best), "{results}");
}

#[test]
fn fails_if_nothing_is_found() {
    for (arguments, code, advice) in [
        (&["lost-qourum"][..], 2, "kontiki help operate/lost-quorum"),
        (&["get"], 2, "kubectl get"),
        (&["member", "nothing"], 2, "unrecognized subcommand"),
        (&["lost-quorum", "--list"], 2, "cannot be used with"),
        (&["--search", "xyzzy"], 1, "kontiki help --list"),
    ] {
        let output = run(arguments);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(advice), "{output:?}");
    }
}

#[test]
fn closed_pipe_is_no_error() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = help(&["reference/commands"]).stdout(writer).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}
