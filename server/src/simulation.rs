//! Runs a node without sockets and signals, for the simulated cluster (ADR 73). The node has no Redis and no DynamoDB.

use std::sync::Arc;

use elastickv_sys::task::{self, JoinHandle};
use tokio::sync::watch;

use crate::boot::{self, Startup};
use crate::config::args::{self, ServerCommand};
pub use crate::environment::{Environment, Machine};
use crate::listener::Authorizer;
use crate::logging::Logs;
pub use crate::net::Channel;
pub use crate::rpc::Gateway;
use crate::{rpc, serve};

/// Starts a node with a command line. Returns the service for its RPCs, and a task that ends if the node fails.
pub fn start(
    args: &[String],
    environment: Environment,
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
        let (_stop, stopped) = watch::channel(false);
        its_gateway
            .open(&node, rpc::start_services(&node, Logs::unchangeable(&config), started_ms, stopped)?);
        Err(serve::run_until_failure(&node).await.into())
    });
    Ok((gateway, running))
}
