//! `kontiki member`: manages the replicas of the control plane.

mod recover;

use anyhow::Result;
use clap::Subcommand;
use kontiki_base::replica_usage::FreeBytes;
use kontiki_client::grpc;
use kontiki_client::health;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_io::style::Style;
use kontiki_proto::cluster::{
    AddMemberRequest, GetStatusRequest, Member, PromoteMemberRequest, RemoveMemberRequest,
    TransferLeadershipRequest,
};
use serde_json::{Value, json};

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
    let mut cluster = args.kubeconfig.cluster_client().await?;
    match args.action {
        Action::List { format } => {
            let status = cluster.get_status(GetStatusRequest {}).await;
            let status = status.map_err(grpc::status_error)?;
            let free = health::free_bytes(status.metadata());
            let members = status.into_inner().members;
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
