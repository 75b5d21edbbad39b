//! `kontiki token`: manages the tokens with which nodes, replicas and gateways join, and creates
//! those of CI pipelines.

mod ci;

use anyhow::{Context as _, Result, bail};
use clap::Subcommand;
use kontiki_client::grpc;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_proto::cluster::{CreateTokenRequest, DeleteTokenRequest, ListTokensRequest};
use serde_json::json;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a token and print it once, with the command that uses it
    Create {
        /// The kind of machine that can join with the token
        #[arg(long, default_value = "node", value_parser = ["node", "server", "gateway"])]
        role: String,
        /// How long the token is valid, such as 90s, 30m, 24h or 7d. 0 means no limit
        #[arg(long, default_value = "24h")]
        ttl: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// List tokens, without their secrets
    List {
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Delete a token
    Delete {
        /// Id of the token
        id: String,
    },
    /// Create a kubeconfig for a CI pipeline, which may only deploy to one namespace
    ///
    /// Creates the namespace, a ServiceAccount and its RoleBinding to the role `edit`, unless they
    /// exist. Run the command again for a new token. Deleting the ServiceAccount revokes all of its
    /// tokens.
    Ci {
        #[command(flatten)]
        flags: ci::Flags,
        /// How long the token is valid, such as 24h or 90d
        #[arg(long, default_value = "90d")]
        ttl: String,
    },
}

pub async fn run(args: Args) -> Result<()> {
    let client_config = args.kubeconfig.load_with_failover().await?;
    let connect = || grpc::cluster(&client_config);
    match args.action {
        Action::Ci { flags, ttl } => {
            ci::run(flags, parse_ttl_s(&ttl)?, &args.kubeconfig, &client_config).await?;
        }
        Action::Create { role, ttl, format } => {
            let role = role.as_str();
            let ttl_s = parse_ttl_s(&ttl)?;
            let request = CreateTokenRequest { role: role.to_owned(), ttl_s };
            let token = grpc::call(connect().await?.create_token(request)).await?.token;
            let service = if role == "node" { "agent" } else { role };
            let endpoint = client_config.endpoint();
            let join = format!("{service} --join {}", shlex::try_quote(endpoint)?);
            // The token is never an argument of a process, because any user can read those. `echo`
            // is built into shells.
            let command = format!("echo {token} | sudo kontiki install {join} --token-file -");
            if format.is_document() {
                return format.print(&json!({ "token": token, "role": role, "command": command }));
            }
            println!("{token}\n\nOn the machine that joins:\n  {command}");
            println!("\nOr, to run it in the foreground, without systemd:");
            println!("  (umask 077; echo {token} > join-token)");
            println!("  kontiki {join} --token-file join-token");
            if endpoint.starts_with("127.") {
                println!(
                    "\n{endpoint} is a loopback address, so other machines cannot join this \
                     cluster."
                );
            }
        }
        Action::List { format } => {
            let tokens =
                grpc::call(connect().await?.list_tokens(ListTokensRequest {})).await?.tokens;
            if format.is_document() {
                let row = |token: &kontiki_proto::cluster::Token| json!({ "id": token.id, "role": token.role, "expires": token.expires_unix_s });
                return format.print(&tokens.iter().map(row).collect());
            }
            let rows: Vec<_> = tokens
                .into_iter()
                .map(|token| vec![token.id, token.role, expiry(token.expires_unix_s)])
                .collect();
            output::table(&["ID", "ROLE", "EXPIRES"], &rows);
        }
        Action::Delete { id } => {
            grpc::call(connect().await?.delete_token(DeleteTokenRequest { id: id.clone() }))
                .await?;
            println!("token {id} was deleted");
        }
    }
    Ok(())
}

fn expiry(unix_s: i64) -> String {
    match unix_s {
        1.. => kontiki_pki::date(unix_s),
        _ => "never".into(),
    }
}

fn parse_ttl_s(text: &str) -> Result<u32> {
    let invalid =
        || format!("invalid --ttl {text:?}: expected a duration such as 90s, 30m, 24h or 7d");
    let (digits, unit) = text.split_at(text.trim_end_matches(['s', 'm', 'h', 'd']).len());
    let factor = match unit {
        "" if digits == "0" => 0,
        "s" => 1,
        "m" => 60,
        "h" => 3600,
        "d" => 86400,
        _ => bail!(invalid()),
    };
    digits.parse::<u32>().ok().and_then(|number| number.checked_mul(factor)).with_context(invalid)
}

#[cfg(test)]
mod tests {
    use super::parse_ttl_s;

    #[test]
    fn ttl_needs_a_unit_and_must_not_overflow() {
        assert_eq!(parse_ttl_s("0").unwrap(), 0);
        assert_eq!(parse_ttl_s("90s").unwrap(), 90);
        assert_eq!(parse_ttl_s("7d").unwrap(), 604_800);
        for bad in ["", "h", "5", "1w", "-1h", "99999999d"] {
            assert!(parse_ttl_s(bad).is_err(), "{bad}");
        }
    }
}
