//! Runs a replica: connects storage, consensus, API, dispatcher, controllers and the REST and gRPC servers, and shuts them down
//! in order.

mod address;
mod announce;
mod audit;
mod authentication;
pub mod authority;
mod components;
mod directory;
mod identity;
pub mod listen;
mod manifests;
mod questions;
mod readiness;
mod renew;
mod threads;

use std::sync::Arc;

use anyhow::{Context, Result};
use audit::AuditLog;
use authentication::Authentication;
use authority::Authorities;
use axum::Router;
use directory::Addresses;
pub use identity::{IDENTITY, Identity, next_cluster_id};
use kontiki_apiserver::outbound::OutboundOptions;
use kontiki_apiserver::{ApiServer, NodeLiveness as _, TokenIssuer};
use kontiki_base::clock::SystemClock;
use kontiki_base::random::SystemRandom;
use kontiki_base::task::{TaskKind, spawn};
pub use kontiki_consensus::KEYRING;
use kontiki_consensus::{Config, Consensus, Contact, PeerTls, Sealing};
use kontiki_dispatcher::Dispatcher;
use kontiki_replication::Member;
use kontiki_rest::{Build, Faces, GatewayOptions, ListenerState, OpenConnections, tls};
use threads::Threads;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::config::{ServerConfig, parse_cidrs};
use crate::serving::{places, told_to_end};
use crate::{backup, files, pki, renewal};

/// Said by `/version` and `kontiki version`; `build.rs` finds it out.
pub const BUILD: Build = Build {
    commit: env!("KONTIKI_COMMIT"),
    tree_state: env!("KONTIKI_TREE_STATE"),
    date: env!("KONTIKI_DATE"),
};

/// Folder of log and state below the data directory.
pub const STORE: &str = "store";
/// Folder of keys below the data directory.
pub const PKI: &str = "pki";

/// Runs a replica until SIGTERM or SIGINT.
pub async fn run(config: ServerConfig) -> Result<()> {
    // Bound before anything else: a taken port is found at once and changes nothing.
    let ports = listen::bind(&config)?;
    let authentication = Authentication::load(&config)?;
    let schedule = |table| backup::Schedule::new(table, &config.name);
    let backups = config.backup.as_ref().map(schedule).transpose()?;
    files::create_private_dir(&config.data_dir)?;
    let identity = Identity::find(&config).await?;
    let authorities = Arc::new(Authorities::load(&config)?);
    let raft = Threads::start("kontiki-raft")?;
    let starting = Consensus::start(consensus_config(&config, &identity, &authorities)?);
    let consensus = raft
        .run(|| spawn(TaskKind::Peer, starting))
        .await?
        .with_context(|| format!("replica {} cannot start", identity.replica_id))?;
    Identity::note_store(&config.data_dir)?;
    identity.bootstrap(&config, &consensus).await?;
    // On Raft's threads, so that busy request handlers do not look like a lost leader.
    let contact = raft.run(|| consensus.monitor_contact());
    let listeners = ports.into_iter().map(listen::Port::listen);
    let listeners = listeners.collect::<Result<_>>()?;
    let replica = Replica::start(
        config,
        identity,
        authorities,
        consensus,
        contact,
        listeners,
        authentication,
        backups,
    )?;
    told_to_end()?.await;
    tracing::info!("stopping");
    replica.end().await;
    Ok(())
}

/// What runs of a replica and has to end in order.
struct Replica {
    /// Controllers and scheduler.
    manager: JoinHandle<()>,
    _control: Threads,
    dispatcher: Arc<Dispatcher>,
    /// Tells the listeners to end.
    stop: watch::Sender<bool>,
    serving: Vec<JoinHandle<()>>,
    directory: directory::Tasks,
    housekeeping: Vec<JoinHandle<()>>,
    consensus: Consensus,
    audit_log: Option<AuditLog>,
}

impl Replica {
    /// Puts the parts together over a consensus that runs, and serves.
    fn start(
        config: ServerConfig,
        identity: Identity,
        authorities: Arc<Authorities>,
        consensus: Consensus,
        contact: watch::Receiver<Contact>,
        listeners: Vec<TcpListener>,
        authentication: Authentication,
        backups: Option<backup::Schedule>,
    ) -> Result<Self> {
        let connections = OpenConnections::default();
        let directory =
            directory::Tasks::start(&config, &consensus, contact.clone(), connections.clone());
        authorities.set_addresses(Addresses::current(&config, &consensus));
        authorities.write_kubeconfig()?;
        let dispatcher = dispatcher(&config, &consensus);
        let audit_log = AuditLog::start(&config)?;
        let api = ApiServer::new(
            consensus.clone(),
            kontiki_apiserver::Options {
                components: Arc::new(components::Replicas::new(&consensus)),
                auditor: audit_log.as_ref().map(|log| log.auditor.clone()),
                ..api_options(&config, &authorities, &authentication, &dispatcher)?
            },
        );
        renew::show_to_extensions(&authorities, &api)?;
        authorities.follow_token_keys(consensus.store(), api.options().issuer.clone());
        let rest = rest(&config, &consensus, &contact, &api);
        let control = Threads::start("kontiki-control")?;
        let manager = control.run(|| {
            let options =
                manager_options(&config, &consensus, &dispatcher, &api, &rest, &authorities);
            options.map(|options| kontiki_controller_manager::start(consensus.clone(), options))
        })?;
        let joins = authority::Joins::new(&config, &consensus, &api, authorities.clone());
        let faces = both_faces(
            rest,
            &consensus,
            &contact,
            &directory,
            &dispatcher,
            &api,
            joins,
        );
        let faces = faces.tracking(authorities.clients.connections());

        let shown = authorities.gateway_pair(&config)?;
        let cert = tls::ServerCert::from_pem(&shown.cert_pem, &shown.key_pem)?;
        let tls = tls::server_config(cert.clone(), authorities.clients.clone())?;
        let stop = watch::Sender::new(false);
        let state = ListenerState {
            places: places()?,
            connections,
            unavailable: readiness::unavailable(contact),
        };
        let serving = serve(listeners, &Arc::new(tls), &faces, &state, &stop);
        directory.set_listening(true);
        tracing::info!(name = config.name, replica = identity.replica_id, api = %config.listen, "serving");

        let leadership = consensus.leadership();
        let leads = move || leadership.borrow().is_leader;
        let extensions = api.clone().watch_extensions(leads);
        let announcing = announce::run(config.clone(), identity, consensus.clone());
        let tracking = address::run(config.clone(), consensus.clone());
        let applying = manifests::run(config.data_dir.clone(), consensus.leadership());
        let backups = backups.map(|schedule| {
            let authorities = authorities.clone();
            schedule.run(consensus.clone(), move || authorities.files())
        });
        let renewal = renew::run(config, authorities, cert, consensus.clone(), api);
        let mut housekeeping = vec![
            spawn(TaskKind::Housekeeping, extensions),
            spawn(TaskKind::Housekeeping, announcing),
            spawn(TaskKind::Housekeeping, tracking),
            spawn(TaskKind::Housekeeping, applying),
            spawn(TaskKind::Housekeeping, renewal),
            spawn(TaskKind::Housekeeping, authentication.follow()),
        ];
        housekeeping.extend(backups.map(|backups| spawn(TaskKind::Housekeeping, backups)));
        Ok(Self {
            manager,
            _control: control,
            dispatcher,
            stop,
            serving,
            directory,
            housekeeping,
            consensus,
            audit_log,
        })
    }

    /// Requests that are under way are answered first; the audit log has them all.
    async fn end(self) {
        self.directory.set_listening(false);
        self.manager.abort();
        self.dispatcher.shutdown();
        self.stop.send_replace(true);
        for served in self.serving {
            let _ = served.await;
        }
        self.directory.stop().await;
        for task in self.housekeeping {
            task.abort();
        }
        self.consensus.shutdown().await;
        if let Some(log) = self.audit_log {
            log.close().await;
        }
    }
}

fn rest(
    config: &ServerConfig,
    consensus: &Consensus,
    contact: &watch::Receiver<Contact>,
    api: &ApiServer,
) -> Router {
    let options = GatewayOptions {
        build: BUILD,
        advertise: config.advertise.clone(),
        checks: readiness::checks(consensus, contact.clone()),
    };
    kontiki_rest::router(api.clone(), options)
}

/// Both faces, for one port.
fn both_faces(
    rest: Router,
    consensus: &Consensus,
    contact: &watch::Receiver<Contact>,
    directory: &directory::Tasks,
    dispatcher: &Arc<Dispatcher>,
    api: &ApiServer,
    joins: authority::Joins,
) -> Faces {
    let joins = Arc::new(joins);
    let gateways = kontiki_grpc::gateway_service(api.clone(), rest.clone(), joins.clone());
    let replica = consensus.clone();
    let backups = kontiki_grpc::backup_service(api.clone(), move || backup::status_of(&replica));
    let grpc = kontiki_grpc::routes(api.clone(), consensus.clone(), contact.clone(), joins)
        .add_service(kontiki_grpc::replica_service(directory.list.clone()))
        .add_service(dispatcher.service(api.clone()))
        .add_service(backups)
        .add_service(gateways);
    let grpc = kontiki_grpc::only_with_leader(grpc.into_axum_router(), contact.clone());
    let grpc = kontiki_grpc::guarded(grpc, api.clone());
    Faces::with_grpc(rest, kontiki_grpc::refined(grpc))
}

/// Serves on each address until the shutdown.
fn serve(
    listeners: Vec<TcpListener>,
    tls: &Arc<rustls::ServerConfig>,
    faces: &Faces,
    state: &ListenerState,
    stop: &watch::Sender<bool>,
) -> Vec<JoinHandle<()>> {
    let on = |listener| {
        let mut stopping = stop.subscribe();
        let shutdown = async move {
            let _ = stopping.wait_for(|stop| *stop).await;
        };
        let (tls, faces, state) = (tls.clone(), faces.clone(), state.clone());
        let serving = kontiki_rest::serve(listener, tls, faces, state, Box::pin(shutdown));
        spawn(TaskKind::Listener, serving)
    };
    listeners.into_iter().map(on).collect()
}

fn consensus_config(
    config: &ServerConfig,
    identity: &Identity,
    authorities: &Authorities,
) -> Result<Config> {
    let peer = authorities.peer_pair(identity.replica_id)?;
    Ok(Config {
        cluster_id: identity.cluster_id.clone(),
        replica_id: identity.replica_id,
        name: config.name.clone(),
        founders: if identity.joined {
            Vec::new()
        } else {
            members(config, identity.replica_id)
        },
        data_dir: config.data_dir.join(STORE),
        peer_listen: config.peer_listen,
        advertise_peer: config.advertise_peer.clone(),
        advertise_api: config.advertise.clone(),
        peer_tls: PeerTls {
            ca_pem: authorities.now().peers.cert_pem().to_owned(),
            cert_pem: peer.cert_pem,
            key_pem: peer.key_pem,
        },
        timing: kontiki_consensus::Timing::default(),
        retention: kontiki_consensus::Retention::default(),
        sealing: sealing(config)?,
    })
}

/// What a replica seals on its disk, and with which keys.
pub fn sealing(config: &ServerConfig) -> Result<Sealing> {
    let default = || config.data_dir.join(PKI).join(KEYRING);
    Ok(Sealing {
        keyring: config
            .encryption_keyring_file
            .clone()
            .unwrap_or_else(default),
        resources: config.sealed_resources()?,
    })
}

fn api_options(
    config: &ServerConfig,
    authorities: &Authorities,
    authentication: &Authentication,
    dispatcher: &Arc<Dispatcher>,
) -> Result<kontiki_apiserver::Options> {
    let (service_cidr, second_service_cidr) = parse_cidrs(&config.service_cidr)?;
    Ok(kontiki_apiserver::Options {
        tokens: authentication.tokens.clone(),
        oidc: authentication.oidc.clone(),
        issuer: Arc::new(
            TokenIssuer::from_pem(&authorities.now().token_key_pem)
                .with_context(|| format!("{} is not usable", pki::TOKEN_KEY))?,
        ),
        node_tunnel: dispatcher.clone(),
        liveness: dispatcher.clone(),
        outbound: OutboundOptions {
            allow_loopback: config.allow_loopback_extensions,
            ..OutboundOptions::default()
        },
        service_ranges: kontiki_registry::ServiceRanges {
            ipv4: ipnet::Ipv4Net::new(service_cidr.0, service_cidr.1)?,
            ipv6: second_service_cidr
                .map(|(address, prefix)| ipnet::Ipv6Net::new(address, prefix))
                .transpose()?,
            node_ports: config.node_port_first..=config.node_port_last,
        },
        allow_service_external_ips: config.allow_service_external_ips,
        ..kontiki_apiserver::Options::default()
    })
}

fn dispatcher(config: &ServerConfig, consensus: &Consensus) -> Arc<Dispatcher> {
    Dispatcher::new(
        consensus.clone(),
        kontiki_dispatcher::Options {
            clock: SystemClock::shared(),
            cluster_cidr: config.cluster_cidr.clone(),
            service_cidr: config.service_cidr.clone(),
            cluster_dns: config.dns_service_ip(),
            ..kontiki_dispatcher::Options::default()
        },
    )
}

fn manager_options(
    config: &ServerConfig,
    consensus: &Consensus,
    dispatcher: &Arc<Dispatcher>,
    api: &ApiServer,
    rest: &Router,
    authorities: &Arc<Authorities>,
) -> Result<kontiki_controller_manager::Options> {
    let (consensus, dispatcher) = (consensus.clone(), dispatcher.clone());
    let authorities = authorities.clone();
    let pod_listen = config.pod_listen;
    let settings = kontiki_controllers::Settings {
        cluster_cidr: config.cluster_cidr.clone(),
        service_cidr: config.service_cidr.clone(),
        kubernetes_service_ip: config.kubernetes_service_ip(),
        cluster_dns_ip: config.dns_service_ip(),
        ..kontiki_controllers::Settings::default()
    };
    let profiles = config.scheduler_profiles.iter();
    Ok(kontiki_controller_manager::Options {
        clock: SystemClock::shared(),
        random: Arc::new(SystemRandom),
        settings: Arc::new(move || {
            let snapshot = consensus.store().snapshot();
            if let Err(error) = authorities.follow(&snapshot) {
                tracing::error!("the cluster's authorities cannot be adopted: {error:#}");
            }
            let signers = authorities.now();
            let root_ca_pem = signers.api.cert_pem().to_owned();
            kontiki_controllers::Settings {
                rotated_ca_digest: match authority::Rotation::revision(&snapshot) {
                    0 => String::new(),
                    _ => renewal::digest(&root_ca_pem),
                },
                api_endpoints: directory::api_endpoints(&consensus, pod_listen),
                root_ca_pem,
                front_proxy_ca_pem: signers.front_proxy.cert_pem().to_owned(),
                signer: Some(Arc::new(pki::RevisionSigner {
                    authority: signers.api.clone(),
                    store: consensus.store().clone(),
                })),
                ..settings.clone()
            }
        }),
        heartbeats: Arc::new(move |node| dispatcher.last_heartbeat_unix_ms(node)),
        admission: Arc::new(api.clone()),
        service_ranges: api.options().service_ranges.clone(),
        profiles: profiles.map(|it| it.profile()).collect::<Result<_>>()?,
        ask: questions::asking(rest.clone()),
        only: None,
    })
}

/// The first members, as consensus wants them.
fn members(config: &ServerConfig, replica_id: u64) -> Vec<Member> {
    let member = |id, name: &str, peer: &str, api: &str| Member {
        id,
        name: name.into(),
        peer_endpoint: peer.into(),
        api_endpoint: api.into(),
        voter: true,
        leader: false,
        matched_index: None,
    };
    if config.initial_members.is_empty() {
        return vec![member(
            replica_id,
            &config.name,
            &config.advertise_peer,
            &config.advertise,
        )];
    }
    let all = config.initial_members.iter();
    all.map(|m| member(m.id, &m.name, &m.peer_endpoint, &m.api_endpoint))
        .collect()
}
