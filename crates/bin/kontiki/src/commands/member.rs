//! `kontiki member`: manages the replicas of the control plane.

mod recover;

use anyhow::Result;
use clap::Subcommand;
use kontiki_actions::health::{self, Quorum};
use kontiki_client::grpc::{self, FreeBytes};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::output;
use kontiki_io::style::Style;
use kontiki_proto::cluster::{
    AddMemberRequest, GetStatusRequest, Member, PromoteMemberRequest, RemoveMemberRequest,
    TransferLeadershipRequest,
};
use serde_json::{Value, json};

use crate::format::FormatArgs;

/// The free space below which the alert `KontikiDiskLow` fires.
pub const LOW_DISK_BYTES: u64 = 2 << 30;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the replicas
    List {
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Add a running replica as a learner, wait until it has caught up, and promote it to a voter
    Add {
        /// Raft id of the new replica
        id: u64,
        /// Name of the new replica
        #[arg(long)]
        name: String,
        /// host:port of its peer port
        #[arg(long)]
        peer_endpoint: String,
        /// host:port of its API
        #[arg(long)]
        api_endpoint: String,
        /// Do not promote it to a voter
        #[arg(long)]
        learner: bool,
    },
    /// Make a learner a voter, if it is up to date and connected to the others
    Promote {
        /// Raft id
        id: u64,
    },
    /// Remove a replica, unless the cluster would lose its quorum
    Remove {
        /// Raft id
        id: u64,
    },
    /// Make another replica the leader
    Transfer {
        /// Raft id of the next leader [default: any voter that is up to date]
        #[arg(default_value_t = 0)]
        id: u64,
    },
    /// After a lost quorum or a damaged log, create a new cluster from a surviving replica, which must be stopped
    Recover(recover::Args),
}

pub async fn run(args: Args) -> Result<()> {
    if let Action::Recover(args) = args.action {
        return recover::run(args).await;
    }
    let config = args.kubeconfig.load_with_failover().await?;
    let mut cluster = grpc::cluster(&config).await?;
    match args.action {
        Action::List { format } => {
            let (status, free, _) = grpc::status(&config).await?;
            let members = status.members;
            if format.is_document() {
                format.print(&members_json(&members, &free))?;
            } else {
                print_members(&members, &free);
            }
        }
        Action::Add { id, name, peer_endpoint, api_endpoint, learner } => {
            let request =
                AddMemberRequest { id, name, peer_endpoint, api_endpoint, learner_only: learner };
            println!("waiting for replica {id} to catch up ...");
            grpc::call(cluster.add_member(request)).await?;
            let role = if learner { "learner" } else { "voter" };
            println!("replica {id} is a {role}");
        }
        Action::Promote { id } => {
            grpc::call(cluster.promote_member(PromoteMemberRequest { id })).await?;
            println!("replica {id} is a voter");
        }
        Action::Remove { id } => {
            let status = grpc::call(cluster.get_status(GetStatusRequest {})).await;
            // The removal has the better message if the cluster does not answer.
            let status = status.unwrap_or_default();
            let cluster_id = status.cluster_id;
            if let Some(member) = status.members.iter().find(|it| it.id == id) {
                let (name, context) = (&member.name, args.kubeconfig.context_name()?);
                println!("removing {name} from cluster {cluster_id} (context {context}) ...");
            }
            grpc::call(cluster.remove_member(RemoveMemberRequest { id })).await?;
            match super::local::find_replica(&args.kubeconfig, &cluster_id, id) {
                // It would go on taking connections to the port that it shares with the others.
                Some(process) if process.stop().await.is_ok() => {
                    println!("replica {id} was removed, and {} was stopped", process.name);
                }
                _ => println!("replica {id} was removed; its process can be stopped"),
            }
        }
        Action::Transfer { id } => {
            let request = TransferLeadershipRequest { id };
            let response = grpc::call(cluster.transfer_leadership(request)).await?;
            println!("replica {} is the leader", response.leader_id);
        }
        Action::Recover(_) => {}
    }
    Ok(())
}

pub fn members_json(members: &[Member], free: &FreeBytes) -> Value {
    let member = |member: &Member| {
        let mut json = health::member_json(member);
        json["freeBytes"] = json!(free.get(&member.id));
        json
    };
    members.iter().map(member).collect()
}

pub fn print_members(members: &[Member], free: &FreeBytes) {
    let row = |member: &Member| {
        let role = match (member.leader, member.voter) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        };
        let matched = member.matched_index;
        let state = if member.away { Style::Bad.of("away") } else { Style::Good.of("up") };
        let free = match free.get(&member.id) {
            Some(&bytes @ ..LOW_DISK_BYTES) => Style::Warning.of(output::size(bytes)),
            Some(&bytes) => output::size(bytes).into(),
            None => "-".into(),
        };
        vec![
            member.id.to_string().into(),
            member.name.as_str().into(),
            role.into(),
            member.peer_endpoint.as_str().into(),
            member.api_endpoint.as_str().into(),
            matched.map_or_else(|| "-".into(), |it| it.to_string().into()),
            state,
            free,
        ]
    };
    let rows: Vec<_> = members.iter().map(row).collect();
    let headers = ["ID", "NAME", "ROLE", "PEER", "API", "MATCHED", "STATE", "FREE"];
    output::styled_table(&headers, &rows);
}

/// Red without a quorum, and yellow if a voter is away.
pub fn quorum_style(members: &[Member]) -> Style {
    let voters = members.iter().filter(|member| member.voter);
    match voters.clone().filter(|member| member.away).count() {
        0 => Style::Good,
        n_away if n_away * 2 < voters.count() => Style::Warning,
        _ => Style::Bad,
    }
}

/// The number of voters, and how many more of them may fail.
pub fn quorum(members: &[Member]) -> String {
    let quorum = Quorum::of(members);
    let Quorum { n_voters, n_up } = quorum;
    let margin = match quorum.n_may_fail() {
        None => format!("no quorum: writes need {} voters", quorum.n_needed()),
        Some(0) => "none may fail".to_owned(),
        Some(spare) => format!("{spare} may fail"),
    };
    format!("replicas {n_up} of {n_voters} up, {margin}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quorum_counts_voters_that_are_up() {
        let members = |up: usize, away: usize| {
            let learner = Member::default();
            let voters = (0..up + away).map(|idx| Member {
                voter: true,
                away: idx >= up,
                ..Member::default()
            });
            voters.chain([learner]).collect::<Vec<_>>()
        };
        for (up, away, expected) in [
            (3, 0, "3 of 3 up, 1 may fail"),
            (2, 1, "2 of 3 up, none may fail"),
            (1, 0, "1 of 1 up, none may fail"),
            (2, 3, "2 of 5 up, no quorum: writes need 3 voters"),
        ] {
            assert_eq!(quorum(&members(up, away)), format!("replicas {expected}"));
        }
    }
}
