//! Runs a replica: assembles storage, consensus, API server, dispatcher, controllers and the REST
//! and gRPC servers, and shuts them down in order. Also runs a standalone gateway (`gateway`).

mod address;
mod audit;
mod authentication;
pub mod authority;
mod components;
mod diagnosis;
mod directory;
mod format;
pub mod gateway;
mod history;
mod identity;
mod images;
mod in_process;
mod listen;
mod local_requests;
mod manifests;
mod outages;
mod process;
mod promotion;
mod readiness;
mod releases;
mod renew;
mod runtime;
mod standby_volumes;
mod successor;
mod upgrades;
mod watch_history;

use std::sync::Arc;

use anyhow::{Context, Result};
use audit::AuditLog;
use authentication::Authentication;
use authority::Authorities;
use axum::Router;
use directory::Addresses;
pub use directory::shared_address_flags;
use futures::future::LocalBoxFuture;
pub use identity::next_cluster_id;
use kontiki_apiserver::extensions::outbound::{Direct, OutboundOptions, ThroughNodes};
use kontiki_apiserver::{
    ApiServer, FindingsSource, KubeletOptions, Kubelets, NodeLiveness as _, TokenIssuer,
};
use kontiki_backups::VolumeBackups;
use kontiki_base::clock::SystemClock;
use kontiki_base::random::SystemRandom;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_config::identity::Identity;
use kontiki_config::{InheritedSettings, PKI, STORE, ServerConfig};
pub use kontiki_consensus::KEYRING_FILE;
use kontiki_consensus::{Config, Consensus, Contact, EncryptionConfig, Timing};
use kontiki_dispatcher::Dispatcher;
use kontiki_health_monitor::{Health, notifications_handler};
use kontiki_image_store::ImageStore;
use kontiki_io::files;
use kontiki_io::signal::shutdown_signal;
use kontiki_replica_settings::{LiveSettings, Parsed, Recorder, check_pod_network};
use kontiki_replication::{SharedReplica, while_leader};
use kontiki_rest::{BuildInfo, ListenerState, OpenConnections, RestOptions, Routers, tls};
use kontiki_state::resource_set::ResourceSet;
use outages::Outages;
use runtime::DedicatedRuntime;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::process::connection_limits;

/// Runs a replica until SIGTERM or SIGINT. `build` is what it reports at `/version`.
pub fn run(config: ServerConfig, build: BuildInfo) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(run_replica(config, build))
}

async fn run_replica(mut config: ServerConfig, build: BuildInfo) -> Result<()> {
    // Bind first, so that a port conflict fails before anything is changed.
    let ports = listen::bind(&config)?;
    let authentication = Authentication::load(&config)?;
    let file_settings = Parsed::from_config(&config)?;
    files::create_private_dir(&config.data_dir)?;
    let identity = identity::find(&config).await?;
    if identity.joined {
        // If the replica has just joined, the join may have saved settings of the cluster.
        InheritedSettings::load(&config.data_dir)?.apply(&mut config)?;
    }
    let authorities = Arc::new(Authorities::load(&config, &identity.cluster_id)?);
    let raft = DedicatedRuntime::raft()?;
    let starting = Consensus::start(consensus_config(&config, &identity, &authorities)?);
    let consensus = raft
        .run(|| spawn(TaskKind::Peer, starting))
        .await?
        .with_context(|| format!("failed to start replica {}", identity.replica_id))?;
    identity::mark_store_created(&config.data_dir)?;
    let checked = successor::check(&config, &consensus).await;
    let checked = checked.and_then(|()| check_pod_network(&config, &consensus.store().snapshot()));
    if let Err(error) = checked {
        consensus.shutdown().await;
        return Err(error);
    }
    identity::bootstrap(&identity, &config, &consensus).await?;
    // Monitor the contact on Raft's threads, so that busy request handlers are not mistaken for a
    // lost leader.
    let contact = raft.run(|| consensus.monitor_contact());
    let listeners = ports.into_iter().map(listen::Port::listen).collect::<Result<_>>()?;
    let replica = Replica::start(
        config,
        build,
        identity,
        authorities,
        consensus,
        contact,
        listeners,
        authentication,
        file_settings,
    )?;
    shutdown_signal()?.await;
    tracing::info!("stopping");
    replica.shutdown().await;
    Ok(())
}

/// The running components of a replica.
struct Replica {
    /// Controllers and scheduler.
    manager: JoinHandle<()>,
    _control: DedicatedRuntime,
    _routing: DedicatedRuntime,
    _checks: DedicatedRuntime,
    dispatcher: Arc<Dispatcher>,
    /// Tells the listeners to shut down.
    stop: watch::Sender<bool>,
    serving: Vec<JoinHandle<()>>,
    directory: directory::Tasks,
    housekeeping: Vec<JoinHandle<()>>,
    consensus: Consensus,
    audit_log: Option<AuditLog>,
}

impl Replica {
    /// Assembles the components on top of a running consensus, and starts serving.
    fn start(
        config: ServerConfig,
        build: BuildInfo,
        identity: Identity,
        authorities: Arc<Authorities>,
        consensus: Consensus,
        contact: watch::Receiver<Contact>,
        listeners: Vec<TcpListener>,
        authentication: Authentication,
        file_settings: Parsed,
    ) -> Result<Self> {
        let oidc = authentication.oidc.clone();
        let shared: SharedReplica = Arc::new(consensus.clone());
        let settings = LiveSettings::new(&config, file_settings, oidc, &shared);
        let connections = OpenConnections::default();
        let directory = directory::Tasks::start(
            &config,
            &consensus,
            contact.clone(),
            timing(&config).contact_check,
            connections.clone(),
            settings.clone(),
        )?;
        authorities.set_addresses(Addresses::current(&config, &consensus));
        authorities.write_kubeconfig()?;
        let dispatcher = dispatcher(&config, &consensus)?;
        let kubelets = kubelets(&config, &consensus, &dispatcher);
        let audit_log = AuditLog::start(&config)?;
        let api = ApiServer::new(
            consensus.clone(),
            kontiki_apiserver::Options {
                components: Arc::new(components::ReplicaHealth::new(&consensus)),
                replica_settings: Some(settings.clone()),
                auditor: audit_log.as_ref().map(|log| log.auditor.clone()),
                ..api_options(&config, &authorities, &authentication, &dispatcher, &kubelets)?
            },
        );
        renew::set_client_identities(&authorities, &api, &kubelets)?;
        authorities.follow_token_keys(consensus.store(), api.options().issuer.clone());
        let volumes = VolumeBackups::new(settings.clone(), &api, &shared);
        let images = Arc::new(volumes.image_store());
        let standbys = standby_volumes::run(api.clone(), consensus.clone());
        let certificates = Arc::new(authority::CertificateFacts(consensus.clone()));
        let health = Health::new(&shared, &api, &settings, &volumes, &images, certificates);
        let findings = health.findings_source();
        let rest = rest(
            &config, build, &consensus, &contact, &api, &volumes, &images, &settings, &findings,
        );
        health.explain_sites_with(diagnosis::explainer(rest.clone()));
        let outages = Outages::start(SystemClock::shared(), contact.clone());
        let control = DedicatedRuntime::control()?;
        let routing = DedicatedRuntime::routing()?;
        let manager = control.run(|| {
            let options = manager_options(
                &config,
                &consensus,
                &dispatcher,
                &api,
                &rest,
                &authorities,
                outages,
                settings.clone(),
                &routing,
            );
            options.map(|options| kontiki_controller_manager::start(consensus.clone(), options))
        })?;
        let supervising = releases::run(consensus.clone(), rest.clone());
        let joins = authority::JoinService::new(&config, &consensus, &api, authorities.clone())?;
        let routers = all_routers(
            rest,
            &consensus,
            &contact,
            &directory,
            &dispatcher,
            &api,
            findings,
            joins,
            config.dashboard,
        );
        let routers = routers.track_connections(authorities.clients.connections());

        let server_pair = authorities.server_pair(&config)?;
        let cert = tls::ServerCert::from_pem(&server_pair.cert_pem, &server_pair.key_pem)?;
        let tls = tls::server_config(cert.clone(), authorities.clients.clone())?;
        let stop = watch::Sender::new(false);
        let state = ListenerState {
            limiter: connection_limits(api.options().max_watches)?,
            connections,
            unavailable: readiness::unavailable(contact),
        };
        let serving = serve(listeners, &Arc::new(tls), &routers, &state, &stop);
        directory.set_listening(true);
        tracing::info!(name = config.name, replica = identity.replica_id, api = %config.listen, "serving");

        let extensions = api.clone().monitor_extensions(consensus.leadership());
        let promoting =
            promotion::run(config.clone(), identity, consensus.clone(), authorities.clone());
        let tracking = address::run(config.clone(), consensus.clone());
        let applying = manifests::run(config.data_dir.clone(), consensus.leadership());
        let recorder = Recorder::new(&config, &shared)?;
        let keys = authorities.clone();
        let backups = kontiki_backups::run(settings.clone(), shared.clone(), move || keys.files());
        let led_images = images.clone();
        let image_upkeep = while_leader(consensus.clone(), consensus.leadership(), move |store| {
            let images = led_images.clone();
            async move { images.lead(store).await }
        });
        let trimming = watch_history::trim(api.clone());
        let renewal = renew::run(config, authorities, cert, consensus.clone(), api, kubelets);
        let checks = DedicatedRuntime::health()?;
        let housekeeping = vec![
            spawn(TaskKind::Housekeeping, format::run(consensus.clone())),
            spawn(TaskKind::Housekeeping, history::expire(consensus.clone())),
            spawn(TaskKind::Housekeeping, recorder.run(shared, backups)),
            spawn(TaskKind::Housekeeping, image_upkeep),
            spawn(TaskKind::Housekeeping, volumes.clone().back_up_images(images)),
            spawn(TaskKind::Housekeeping, settings.follow()),
            spawn(TaskKind::Housekeeping, volumes.run()),
            spawn(TaskKind::Housekeeping, standbys),
            spawn(TaskKind::Housekeeping, supervising),
            checks.run(|| spawn(TaskKind::Housekeeping, health.clone().run_checks())),
            spawn(TaskKind::Housekeeping, health.run_notifications()),
            spawn(TaskKind::Housekeeping, trimming),
            spawn(TaskKind::Housekeeping, extensions),
            spawn(TaskKind::Housekeeping, promoting),
            spawn(TaskKind::Housekeeping, tracking),
            spawn(TaskKind::Housekeeping, applying),
            spawn(TaskKind::Housekeeping, renewal),
            spawn(TaskKind::Housekeeping, authentication.follow()),
        ];
        Ok(Self {
            manager,
            _control: control,
            _routing: routing,
            _checks: checks,
            dispatcher,
            stop,
            serving,
            directory,
            housekeeping,
            consensus,
            audit_log,
        })
    }

    /// Stops the replica. In-flight requests finish first, so that the audit log records them all.
    async fn shutdown(self) {
        self.directory.set_listening(false);
        self.manager.abort();
        self.dispatcher.shutdown();
        // Flush while the other replicas can still reach this one.
        self.dispatcher.flush_events().await;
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
    build: BuildInfo,
    consensus: &Consensus,
    contact: &watch::Receiver<Contact>,
    api: &ApiServer,
    volumes: &Arc<VolumeBackups>,
    images: &Arc<ImageStore>,
    settings: &Arc<LiveSettings>,
    findings: &Arc<dyn FindingsSource>,
) -> Router {
    let shared: SharedReplica = Arc::new(consensus.clone());
    let options = RestOptions {
        build,
        cluster_id: kontiki_base::cluster_id::lineage(consensus.cluster_id()).to_owned(),
        advertise: config.advertise.clone(),
        checks: readiness::checks(consensus, contact.clone()),
        notifications: Some(notifications_handler(&shared, api)),
        images: Some(images::handler(images, api)),
        releases: Some(releases::handler(consensus, api)),
        volume_backups: Some(volumes.clone().handler()),
        settings: Some(settings.clone().handler()),
        findings: Some(findings.clone()),
    };
    kontiki_rest::router(api.clone(), options)
}

/// The REST and gRPC routers, which share one port.
fn all_routers(
    rest: Router,
    consensus: &Consensus,
    contact: &watch::Receiver<Contact>,
    directory: &directory::Tasks,
    dispatcher: &Arc<Dispatcher>,
    api: &ApiServer,
    findings: Arc<dyn FindingsSource>,
    joins: authority::JoinService,
    has_dashboard: bool,
) -> Routers {
    let joins = Arc::new(joins);
    let replica: SharedReplica = Arc::new(consensus.clone());
    let backups =
        kontiki_grpc::backup_service(api.clone(), move || kontiki_backups::status_of(&replica));
    let upgrades = kontiki_grpc::upgrades::service(
        api.clone(),
        consensus.clone(),
        contact.clone(),
        dispatcher.is_stopping(),
        joins.clone(),
        upgrades::own_handler(consensus.clone()),
    );
    let grpc = kontiki_grpc::routes(api.clone(), consensus.clone(), contact.clone(), joins.clone())
        .add_service(backups)
        .add_service(kontiki_grpc::finding_service(api.clone(), findings));
    let administration =
        kontiki_grpc::require_authentication(grpc.clone().into_axum_router(), api.clone());
    let rest = kontiki_dashboard::replica::mount(rest, administration, has_dashboard);
    let gateways = kontiki_grpc::gateway_service(api.clone(), rest.clone(), joins);
    let grpc = kontiki_grpc::add_replica_services(grpc, directory.list.clone());
    let grpc =
        dispatcher.add_services(grpc, api.clone()).add_service(upgrades).add_service(gateways);
    let grpc = kontiki_grpc::require_leader(grpc.into_axum_router(), contact.clone());
    let grpc = kontiki_grpc::require_authentication(grpc, api.clone());
    Routers::with_grpc(rest, kontiki_grpc::correct_status_codes(grpc))
}

/// Serves on each address until the shutdown.
fn serve(
    listeners: Vec<TcpListener>,
    tls: &Arc<rustls::ServerConfig>,
    routers: &Routers,
    state: &ListenerState,
    stop: &watch::Sender<bool>,
) -> Vec<JoinHandle<()>> {
    let serve_on = |listener| {
        let mut stopping = stop.subscribe();
        let shutdown = async move {
            let _ = stopping.wait_for(|stop| *stop).await;
        };
        let tls = tls.clone();
        let routers = routers.clone();
        let state = state.clone();
        let serving = kontiki_rest::serve(listener, tls, routers, state, Box::pin(shutdown));
        spawn(TaskKind::Listener, serving)
    };
    listeners.into_iter().map(serve_on).collect()
}

fn consensus_config(
    config: &ServerConfig,
    identity: &Identity,
    authorities: &Authorities,
) -> Result<Config> {
    Ok(Config {
        cluster_id: identity.cluster_id.clone(),
        replica_id: identity.replica_id,
        name: config.name.clone(),
        founders: if identity.joined {
            Vec::new()
        } else {
            identity::founders(config, identity.replica_id)
        },
        data_dir: config.data_dir.join(STORE),
        peer_listen: config.peer_listen,
        advertise_peer: config.advertise_peer.clone(),
        advertise_api: config.advertise.clone(),
        peer_tls: authorities.peer_tls(identity.replica_id)?,
        timing: timing(config),
        retention: kontiki_consensus::Retention::default(),
        encryption: encryption_config(config)?,
    })
}

fn timing(config: &ServerConfig) -> Timing {
    if config.has_relaxed_timing() { Timing::relaxed() } else { Timing::default() }
}

/// Which resources a replica encrypts on its disk, and with which keyring.
pub fn encryption_config(config: &ServerConfig) -> Result<EncryptionConfig> {
    let default = || config.data_dir.join(PKI).join(KEYRING_FILE);
    let keyring = config.encryption_keyring_file.clone();
    Ok(EncryptionConfig {
        keyring: keyring.unwrap_or_else(default),
        resources: ResourceSet::new(config.encrypted_resources()?),
    })
}

fn api_options(
    config: &ServerConfig,
    authorities: &Authorities,
    authentication: &Authentication,
    dispatcher: &Arc<Dispatcher>,
    kubelets: &Arc<Kubelets>,
) -> Result<kontiki_apiserver::Options> {
    let services = config.service_network()?;
    Ok(kontiki_apiserver::Options {
        tokens: authentication.tokens.clone(),
        oidc: authentication.oidc.issuers.clone(),
        issuer: Arc::new(
            TokenIssuer::from_pem(&authorities.current().token_key_pem)
                .with_context(|| format!("failed to load {}", kontiki_pki::TOKEN_KEY))?,
        ),
        node_tunnel: kubelets.clone(),
        liveness: dispatcher.clone(),
        outbound: OutboundOptions {
            allow_loopback: config.allow_loopback_extensions,
            dialer: match config.pod_relay {
                Some(_) => Arc::new(ThroughNodes(kubelets.clone())),
                None => Arc::new(Direct),
            },
        },
        service_ranges: kontiki_registry::ServiceRanges {
            network: services,
            node_ports: config.node_port_first..=config.node_port_last,
        },
        max_watches: config.watch_limit()?,
        allow_service_external_ips: config.allow_service_external_ips,
        ..kontiki_apiserver::Options::default()
    })
}

fn dispatcher(config: &ServerConfig, consensus: &Consensus) -> Result<Arc<Dispatcher>> {
    Ok(Dispatcher::new(
        consensus.clone(),
        kontiki_dispatcher::Options {
            clock: SystemClock::shared(),
            cluster_cidr: config.pod_network()?,
            service_cidr: config.service_network()?,
            ..kontiki_dispatcher::Options::default()
        },
    ))
}

fn kubelets(
    config: &ServerConfig,
    consensus: &Consensus,
    dispatcher: &Arc<Dispatcher>,
) -> Arc<Kubelets> {
    let listening =
        [Some(config.listen), Some(config.peer_listen), config.shared_listen, config.pod_listen];
    let options = KubeletOptions {
        allow_loopback: config.allow_loopback_extensions,
        own_ports: listening.into_iter().flatten().map(|address| address.port()).collect(),
    };
    Arc::new(Kubelets::new(dispatcher.clone(), consensus.store().clone(), options))
}

fn manager_options(
    config: &ServerConfig,
    consensus: &Consensus,
    dispatcher: &Arc<Dispatcher>,
    api: &ApiServer,
    rest: &Router,
    authorities: &Arc<Authorities>,
    outages: Arc<Outages>,
    live: Arc<LiveSettings>,
    routing: &DedicatedRuntime,
) -> Result<kontiki_controller_manager::Options> {
    let consensus = consensus.clone();
    let dispatcher = dispatcher.clone();
    let authorities = authorities.clone();
    let pod_listen = config.pod_relay.or(config.pod_listen);
    let settings = kontiki_controllers::Settings {
        cluster_cidr: config.pod_network()?,
        service_cidr: config.service_network()?,
        is_local_cluster: kontiki_backups::Settings::is_local_cluster(&*live),
        ..kontiki_controllers::Settings::default()
    };
    let profiles = live.profiles();
    Ok(kontiki_controller_manager::Options {
        clock: SystemClock::shared(),
        random: Arc::new(SystemRandom),
        settings: Arc::new(move || {
            let snapshot = consensus.store().snapshot();
            if let Err(error) = authorities.follow(&snapshot) {
                tracing::error!("failed to adopt the cluster's certificate authorities: {error:#}");
            }
            let signers = authorities.current();
            let root_ca_pem = signers.api.cert_pem().to_owned();
            kontiki_controllers::Settings {
                rotated_ca_digest: match authority::rotation::revision(&snapshot) {
                    0 => String::new(),
                    _ => kontiki_pki::bundle_digest(&root_ca_pem),
                },
                serves_api: true,
                event_ttl: live.event_ttl(),
                api_endpoints: directory::api_endpoints(&consensus, pod_listen),
                root_ca_pem,
                front_proxy_ca_pem: signers.front_proxy.cert_pem().to_owned(),
                signer: Some(Arc::new(authority::RevisionSigner {
                    authority: signers.api.clone(),
                    store: consensus.store().clone(),
                })),
                ..settings.clone()
            }
        }),
        verdicts: dispatcher.neighbour_verdicts(),
        event_throttle: dispatcher.event_throttle(),
        last_outage: Arc::new({
            let dispatcher = Arc::clone(&dispatcher);
            move || outages.last_unix_ms().max(dispatcher.last_overload_unix_ms().unwrap_or(0))
        }),
        heartbeats: Arc::new(move |node| dispatcher.last_heartbeat_unix_ms(node)),
        admission: Arc::new(api.clone()),
        service_ranges: api.options().service_ranges.clone(),
        profiles,
        api_client: local_requests::handler(rest.clone()),
        local_certificates: config.local_certificates,
        routing_runtime: Some(routing.run(tokio::runtime::Handle::current)),
        only: None,
    })
}
