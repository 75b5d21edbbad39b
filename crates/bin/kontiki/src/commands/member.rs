//! `kontiki member`: manages the replicas of the control plane.

mod recover;

use anyhow::Result;
use clap::Subcommand;
use kontiki_client::grpc;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_doctor::status::members::{members_json, print_members};
use kontiki_io::format::FormatArgs;
use kontiki_proto::cluster::{
    AddMemberRequest, GetStatusRequest, PromoteMemberRequest, RemoveMemberRequest,
    TransferLeadershipRequest,
};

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
        /// host:port at which other replicas reach the new replica
        #[arg(long)]
        peer_endpoint: String,
        /// host:port of the new replica's API
        #[arg(long)]
        api_endpoint: String,
        /// Leave the replica a learner, which does not vote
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
    /// After a lost quorum or a damaged log, create a new cluster from a surviving replica, which
    /// must be stopped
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
            // If the cluster does not answer, the removal below fails with a better message.
            let status = status.unwrap_or_default();
            let cluster_id = status.cluster_id;
            if let Some(member) = status.members.iter().find(|it| it.id == id) {
                let name = &member.name;
                let context = args.kubeconfig.context_name()?;
                println!("removing {name} from cluster {cluster_id} (context {context}) ...");
            }
            grpc::call(cluster.remove_member(RemoveMemberRequest { id })).await?;
            match super::local::find_replica(&args.kubeconfig, &cluster_id, id) {
                // A removed replica would keep accepting connections on the port that all local
                // replicas share.
                Some(process) if process.stop().await.is_ok() => {
                    println!("replica {id} was removed, and {} was stopped", process.name);
                }
                _ => println!("replica {id} was removed. You can stop its process now."),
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
