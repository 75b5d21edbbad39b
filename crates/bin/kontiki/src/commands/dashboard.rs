//! `kontiki dashboard`: serves the dashboard on a local port with the kubeconfig's credentials, and
//! opens it in a browser.

use std::ffi::OsString;
use std::process::Stdio;

use anyhow::Result;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_dashboard::local::{Links, LocalDashboard};
use kontiki_io::signal::shutdown_signal;
use nix::unistd::getuid;
use tokio::process::Command;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only print the link, and do not open a browser
    #[arg(long)]
    no_browser: bool,
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(long)]
    port: Option<u16>,
    /// Namespace for objects that do not specify one [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

/// Runs until SIGINT or SIGTERM. Standard output only has links, for scripts.
pub async fn run(args: Args) -> Result<()> {
    let config = args.kubeconfig.load_with_failover().await?;
    let namespace = match args.namespace {
        Some(namespace) => namespace,
        None => args.kubeconfig.namespace()?,
    };
    let server = config.server.clone();
    let context = args.kubeconfig.context_name()?;
    let port = args.port.unwrap_or(0);
    let dashboard = LocalDashboard::bind(config, context, namespace, port, allowed_uids()).await?;
    let shutdown = shutdown_signal()?;
    eprintln!("Serving the dashboard of {server} as {}. Press Ctrl-C to stop.", dashboard.user());
    let announcing = announce(dashboard.links(), !args.no_browser);
    tokio::select! {
        _ = futures::future::join(dashboard.serve(), announcing) => {}
        () = shutdown => {}
    }
    Ok(())
}

/// The users whose browsers may log in: the current user, the caller of `sudo`, and root, who could
/// read the kubeconfig anyway.
fn allowed_uids() -> Vec<u32> {
    let uid = getuid();
    let sudo_uid = if uid.is_root() { variable("SUDO_UID") } else { None };
    let caller = sudo_uid.and_then(|caller| caller.to_str()?.parse().ok());
    [0, uid.as_raw()].into_iter().chain(caller).collect()
}

/// Prints each link when it becomes the current one, and opens the first.
async fn announce(mut links: Links, opens_browser: bool) {
    let first = links.current();
    let browser = if opens_browser { browser(variable) } else { None };
    match browser {
        Some(_) => eprintln!("Opening this link in your browser:"),
        None => eprintln!(
            "Open this link in a browser (from another machine, forward its port with `ssh -L`):"
        ),
    }
    println!("{first}");
    let opening = async {
        if let Some(browser) = browser {
            open(browser, &first).await;
        }
    };
    let printing = async {
        while let Some(link) = links.after_use().await {
            eprintln!("That link has been used. To log in another browser:");
            println!("{link}");
        }
    };
    futures::future::join(opening, printing).await;
}

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// The program that opens links, if this session has one.
fn browser(variable: impl Fn(&str) -> Option<OsString>) -> Option<OsString> {
    let is_set = |name| variable(name).is_some();
    // Under sudo, the browser would run as root.
    if is_set("SUDO_UID") {
        return None;
    }
    let default = if is_set("WSL_DISTRO_NAME") {
        Some("wslview")
    } else {
        // Without a display, xdg-open would start a text browser, which cannot show the page.
        (is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")).then_some("xdg-open")
    };
    variable("BROWSER").or(default.map(OsString::from))
}

async fn open(browser: OsString, link: &str) {
    let mut command = Command::new(&browser);
    // In a process group of its own, so that Ctrl-C does not close the browser.
    command.arg(link).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let problem = match command.status().await {
        Ok(status) if status.success() => return,
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    eprintln!("{} failed ({problem}). Open the link yourself.", browser.display());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browser_depends_on_the_session() {
        for (names, expected) in [
            (&[][..], None),
            (&["DISPLAY"], Some("xdg-open")),
            (&["WAYLAND_DISPLAY", "WSL_DISTRO_NAME"], Some("wslview")),
            (&["DISPLAY", "BROWSER"], Some("value")),
            (&["DISPLAY", "BROWSER", "SUDO_UID"], None),
        ] {
            let found = browser(|name| names.contains(&name).then(|| "value".into()));
            assert_eq!(found, expected.map(OsString::from), "{names:?}");
        }
    }
}
