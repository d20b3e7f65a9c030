//! Runs a node without sockets and signals, for the simulated cluster (ADR 73).

use std::net::SocketAddr;
use std::sync::Arc;

use elastickv_proto::v1::sharing_server::SharingServer;
use elastickv_redis::ClientOrigin;
use elastickv_sys::task::{self, JoinHandle};
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};

use crate::boot::{self, Startup};
use crate::config::args::{self, ServerCommand};
pub use crate::environment::{Environment, Machine};
use crate::exit::{ServerExitCode, StopReason};
use crate::listener::Authorizer;
use crate::logging::Logs;
pub use crate::net::Channel;
use crate::ports::{AwsServer, RedisServer};
use crate::protocols::DataService;
pub use crate::rpc::Gateway;
use crate::{rpc, serve};

const MAX_CLIENTS: usize = 1000;

/// The server's end of a new connection.
#[derive(Debug)]
pub enum ClientConnection {
    Redis(DuplexStream),
    Dynamodb(DuplexStream),
    Sqs(DuplexStream),
    S3(DuplexStream),
}

/// Starts a node with a command line. Returns the service for its RPCs, and a task that ends if the node fails.
pub fn start(
    args: &[String],
    environment: Environment,
    mut connections: mpsc::UnboundedReceiver<ClientConnection>,
) -> anyhow::Result<(Gateway, JoinHandle<anyhow::Result<()>>)> {
    let ServerCommand::Run(config) = args::parse(args.iter())? else {
        anyhow::bail!("this command runs no node")
    };
    config.testing.activate()?;
    let authorizer = Arc::new(Authorizer::new(&config, environment.clock.clone())?);
    let startup = Arc::new(Startup::new(authorizer, &config));
    let gateway = Gateway::new(startup.clone());
    let its_gateway = gateway.clone();
    let running = task::spawn(async move {
        let started_ms = environment.clock.unix_ms();
        let node = boot::assemble(environment, startup).await?;
        node.quotas.clone().start();
        let redis = RedisServer::start(&node, [None, None], MAX_CLIENTS).service;
        let aws = AwsServer::start(&node);
        let sharing = SharingServer::new(DataService {
            node: node.clone(),
            redis: redis.clone(),
            dynamodb: aws.dynamodb.clone(),
            sqs: aws.sqs.clone(),
            s3: aws.s3.clone(),
        });
        task::spawn(async move {
            let address = SocketAddr::from(([127, 0, 0, 1], 0));
            while let Some(connection) = connections.recv().await {
                let origin = ClientOrigin {
                    address,
                    local_address: address,
                    is_cluster_port: false,
                    certificate: None,
                };
                match connection {
                    ClientConnection::Redis(stream) => task::spawn(redis.clone().serve(stream, origin)),
                    ClientConnection::Dynamodb(stream) => {
                        task::spawn(elastickv_aws::serve(aws.dynamodb.clone(), Box::new(stream), address))
                    }
                    ClientConnection::S3(stream) => {
                        task::spawn(elastickv_aws::serve(aws.s3.clone(), Box::new(stream), address))
                    }
                    ClientConnection::Sqs(stream) => {
                        task::spawn(elastickv_aws::serve(aws.sqs.clone(), Box::new(stream), address))
                    }
                };
            }
        });
        let (_stop, stopped) = watch::channel(false);
        let services = rpc::start_services(&node, None, Logs::unchangeable(&config), started_ms, stopped)?;
        its_gateway.open(&node, services.with(sharing));
        Err(serve::run_until_failure(&node).await.into())
    });
    Ok((gateway, running))
}

/// Whether a service manager would start a node again after this error.
pub fn is_restarted(error: &anyhow::Error) -> bool {
    error.downcast_ref::<StopReason>().is_none_or(|stop| stop.exit == ServerExitCode::Fault)
}
