//! Runs the node: opens the listeners, starts the node, and serves until a signal or a fault.

mod dev_resources;
mod systemd;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use elastickv_proto::v1::{data_server, dynamodb_server, s3_server, sharing_server, sqs_server};
use elastickv_store::MemoryBudget;
use elastickv_sys::clock::SystemClock;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::{memory_protection, open_files, periodic};
use elastickv_tls::ReloadingCertificates;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::boot::{self, Startup};
use crate::config::{Config, dev};
use crate::exit::StopReason;
use crate::hosting::HostedReplica;
use crate::listener::{self, Authorizer, ConnectionLimit, Listener};
use crate::logging::Logs;
use crate::net;
use crate::node::{Node, NotReadyKind};
use crate::ports::{self, AwsServer, RedisServer, http};
use crate::protocols::DataService;
use crate::rpc::{self, Gateway};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a shutdown waits for running calls.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
/// If `/readyz` was not requested for this long, no load balancer watches it.
const MAX_PROBE_INTERVAL: Duration = Duration::from_mins(1);
const MAX_TICK_PERIOD: Duration = Duration::from_millis(80);
const FREE_MEMORY_INTERVAL: Duration = Duration::from_millis(50);
const RESIDENT_MEMORY_INTERVAL: Duration = Duration::from_millis(100);
/// Less growth since the last return of free memory is not worth another one.
const MIN_FREED_BYTES: u64 = 8 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A thread for blocking work ends after this time without a job. The idle threads take turns, so with Tokio's default
/// of ten seconds, a few jobs per second would keep all threads of a burst. The allocator holds megabytes for each.
const MAX_THREAD_IDLE_TIME: Duration = Duration::from_millis(250);

pub fn run(config: Config, logs: Arc<Logs>) -> anyhow::Result<()> {
    if (config.encryption.enabled || config.tls.is_some()) && !config.testing.is_traceable() {
        protect_memory(config.encryption.enabled);
    }
    let ticks = periodic::Ticks::new(tick_period(&config));
    ticks.use_in_thread();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.on_thread_start(move || ticks.use_in_thread());
    builder.thread_keep_alive(MAX_THREAD_IDLE_TIME);
    if let Some(workers) = config.worker_threads {
        builder.worker_threads(workers.get());
    }
    let runtime = builder.enable_all().build().map_err(|error| {
        StopReason::refused("NoRuntime", error, "raise the limits for threads and open files")
    })?;
    let result = runtime.block_on(serve(config, logs));
    // Do not wait for tasks that are still running.
    elastickv_sys::task::shut_down(runtime, Duration::from_secs(1));
    result
}

/// Heartbeats and elections start only at a tick. By default, a leader sends a heartbeat at every second tick.
fn tick_period(config: &Config) -> Duration {
    (config.heartbeat_interval * 17 / 32).min(config.election_timeout / 12).min(MAX_TICK_PERIOD)
}

/// Keeps all keys out of core dumps, and keeps DEKs out of swap. A TLS key may be swapped, because it is already stored
/// on disk.
fn protect_memory(has_data_keys: bool) {
    let memory = match has_data_keys {
        true => memory_protection::lock_memory().to_string(),
        false => "not locked: encryption is disabled".to_owned(),
    };
    match memory_protection::disable_core_dumps() {
        Ok(()) => {
            tracing::info!(%memory, "keys are kept out of core dumps and, if memory is locked, out of swap")
        }
        Err(error) => tracing::warn!(%error, %memory, "cannot disable core dumps of this process"),
    }
}

async fn serve(mut config: Config, logs: Arc<Logs>) -> anyhow::Result<()> {
    let mut stop_requested = pin!(stop_signal()?);
    let started_ms = SystemClock::shared().unix_ms();
    // Bind the ports before anything in the data directory changes.
    let socket = net::listen(config.listen)?;
    let http_socket = match config.http_listen {
        Some(address) => Some(net::listen(address)?),
        None => None,
    };
    let redis_sockets = [ports::bind(&mut config.redis)?, ports::bind(&mut config.redis_cluster)?];
    let aws_sockets =
        [ports::bind(&mut config.dynamodb)?, ports::bind(&mut config.sqs)?, ports::bind(&mut config.s3)?];
    let authorizer = Arc::new(Authorizer::new(&config, SystemClock::shared())?);

    let (max_clients, open_files) = ports::share_files(&config, open_files::raise_limit());
    let startup = Arc::new(Startup::new(authorizer.clone(), &config));
    let environment = tokio::select! {
        environment = boot::lock_data_dir(&config, &startup) => environment?,
        () = &mut stop_requested => return Ok(()),
    };
    startup.supervisor.start("certificates", listener::reload_changed_files(authorizer.clone()));
    startup.supervisor.start("free memory", return_free_memory(startup.memory.clone(), config.memory.total));
    let memory = (!SafetyRule::RequestLimits.is_disabled()).then(|| startup.memory.clone());
    let limit =
        Arc::new(ConnectionLimit::new(config.max_connections, open_files, SystemClock::shared(), memory));
    let tls_config = ReloadingCertificates::grpc_config;
    let listener = Listener { socket, certificates: authorizer.certificates(), tls_config, limit };
    if let Some(socket) = http_socket {
        let pages = Listener { socket, tls_config: ReloadingCertificates::http_config, ..listener.clone() };
        startup.supervisor.start("HTTP port", http::serve(pages, startup.clone()));
    }
    let gateway = Gateway::new(startup.clone());
    let (stop_serving, stopped) = watch::channel(false);
    let server = elastickv_sys::task::spawn(grpc(gateway.clone(), listener, stopped.clone()));
    let node = tokio::select! {
        node = elastickv_sys::task::spawn(boot::assemble(environment, startup.clone())) => node??,
        never = ports::locked::refuse_clients(&startup, &redis_sockets, &aws_sockets) => match never {},
        () = &mut stop_requested => {
            tracing::info!("stopping during startup");
            return Ok(());
        }
    };
    node.quotas.clone().start();
    startup.supervisor.start("activity", crate::metrics::sampler::run(node.clone()));
    let redis = RedisServer::start(&node, redis_sockets, max_clients);
    let aws = AwsServer::start(&node).listen(&node, aws_sockets, max_clients);
    let data = DataService {
        node: node.clone(),
        redis: redis.service.clone(),
        dynamodb: aws.dynamodb.clone(),
        sqs: aws.sqs.clone(),
        s3: aws.s3.clone(),
    };
    let services = rpc::start_services(&node, Some(data.clone()), logs, started_ms, stopped)?
        .with(dynamodb_server::DynamodbServer::new(data.clone()))
        .with(sqs_server::SqsServer::new(data.clone()))
        .with(s3_server::S3Server::new(data.clone()))
        .with(sharing_server::SharingServer::new(data.clone()))
        .with(data_server::DataServer::new(data));
    gateway.open(&node, services);
    systemd::started(&node);
    tokio::select! {
        stop = run_until_failure(&node) => return Err(stop.into()),
        stop = crate::lifecycle::lock_when_revoked(&node) => return Err(stop.into()),
        () = stop_requested => {}
    }
    systemd::stopping();
    tracing::info!("stopping");
    if node.config.dev_dir.is_some() {
        crate::exit::print("\nStopping. The data is kept.\n");
    }
    tokio::select! {
        () = dismiss_clients(&node, redis, aws) => {}
        stop = wait_for_failure(&node) => return Err(stop.into()),
        () = stop_signal()? => tracing::info!("a second signal has ended the wait for clients"),
    }
    let shutdown = shut_down(&node, stop_serving, server);
    tokio::time::timeout(SHUTDOWN_TIMEOUT, shutdown).await.unwrap_or_else(|_| {
        tracing::warn!("the shutdown took too long and was aborted; no acknowledged write is lost");
        Ok(())
    })
}

/// Large reads and backups can free hundreds of megabytes per second. The allocator keeps them for a second or longer, in
/// addition to `--memory`. Returning them costs CPU time, so the node does that only if its memory is getting scarce.
async fn return_free_memory(budget: MemoryBudget, total_bytes: u64) {
    let resident_bytes = || elastickv_sys::process::resident_bytes().unwrap_or(0);
    loop {
        let limit = (total_bytes / 4 * 3).max(resident_bytes() + MIN_FREED_BYTES);
        let grown = async {
            while resident_bytes() < limit {
                periodic::sleep(RESIDENT_MEMORY_INTERVAL).await;
            }
        };
        tokio::select! {
            () = budget.under_pressure() => {}
            () = grown => {}
        }
        drop(elastickv_sys::task::blocking(crate::ffi::return_free_memory).await);
        tokio::time::sleep(FREE_MEMORY_INTERVAL).await;
    }
}

/// Creates or joins a cluster, and waits until this node can serve.
async fn become_ready(node: &Arc<Node>) -> Result<(), StopReason> {
    boot::create_or_join_cluster(node).await?;
    while !node.reasons().iter().all(|reason| reason.kind == NotReadyKind::Starting) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    node.hosting.wait_until_caught_up().await;
    node.store.users().wait_until_loaded().await;
    dev_resources::create(&node.config).await?;
    node.serving_state.set_serving();
    let cluster = node.identity.cluster().map_or_default(|cluster| cluster.name.to_string());
    let cipher = elastickv_crypto::cipher_name();
    tracing::info!(address = %node.config.advertise, node = %node.config.node_name, cluster, cipher, "serving");
    crate::exit::print(&dev::banner(&node.config).unwrap_or_default());
    Ok(())
}

/// Returns when the cluster rejects the registration of this node as a writer.
async fn refused_as_writer(node: &Node) -> StopReason {
    if let Some(keys) = &node.keys
        && let Ok(stop) = keys.writers.refused().wait_for(Option::is_some).await
        && let Some(stop) = stop.clone()
    {
        return stop;
    }
    std::future::pending().await
}

pub(crate) async fn run_until_failure(node: &Arc<Node>) -> StopReason {
    tokio::select! {
        Err(stop) = become_ready(node) => stop,
        stop = wait_for_failure(node) => stop,
    }
}

async fn wait_for_failure(node: &Node) -> StopReason {
    let remedy = "correct the cause, then start the node again";
    tokio::select! {
        fault = node.store.supervisor().wait_for_fault() => StopReason::fault("Fault", fault, remedy),
        stop = refused_as_writer(node) => stop,
    }
}

async fn grpc(
    gateway: Gateway,
    listener: Listener,
    mut stopped: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let connections = Box::pin(listener.connections());
    // The socket must close with the stream, so that new clients are refused immediately and try another node.
    drop(listener);
    let stop = async move { drop(stopped.wait_for(|stopped| *stopped).await) };
    Ok(net::server().serve_with_incoming_shutdown(gateway, connections, stop).await?)
}

/// Gives a load balancer time to notice the stop. Then closes the ports, and lets the running requests finish.
async fn dismiss_clients(node: &Node, redis: RedisServer, aws: AwsServer) {
    node.serving_state.set_leaving();
    aws.end_keep_alive();
    let last_probe = *node.serving_state.last_probe.lock();
    if last_probe.is_some_and(|at| node.clock.now().since(at) < MAX_PROBE_INTERVAL) {
        tracing::info!(delay = ?node.config.shutdown_delay, "waiting for the load balancer to notice the stop");
        tokio::time::sleep(node.config.shutdown_delay).await;
    }
    tokio::join!(redis.stop(), aws.stop(node.config.shutdown_timeout));
}

/// Rejects new calls, finishes running ones, transfers the leadership, and closes the groups.
async fn shut_down(
    node: &Node,
    stop_serving: watch::Sender<bool>,
    server: elastickv_sys::task::JoinHandle<anyhow::Result<()>>,
) -> anyhow::Result<()> {
    node.store.journal().flush().await;
    node.serving_state.set_stopping();
    // Without a quorum, writes in flight cannot finish.
    let is_writing =
        |replica: &Arc<HostedReplica>| replica.group.pending_writes() > 0 && replica.handle().has_quorum();
    while node.hosting.replicas().iter().any(is_writing) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    for (group, result) in node.hosting.drain().await {
        if let Err(error) = result {
            let group = group.id().get();
            tracing::info!(group, %error, "no other member took over the leadership; the others will elect a leader");
        }
    }
    stop_serving.send_replace(true);
    // Some streams do not end on their own.
    drop(tokio::time::timeout(FINISH_TIMEOUT, server).await);
    node.store.supervisor().stop().await;
    node.hosting.shut_down().await.map_err(anyhow::Error::msg)?;
    tracing::info!("stopped");
    Ok(())
}

/// Returns a future that ends at the first signal to stop.
fn stop_signal() -> Result<impl Future<Output = ()>, StopReason> {
    let refused = |error| StopReason::refused("NoSignals", error, "check the resource limits of the process");
    let listen = |kind| signal(kind).map_err(refused);
    let (mut terminate, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
