//! The `elastickv` server. One process is one node.

mod access;
mod args;
mod audit;
mod boot;
mod build;
mod client_port;
mod config;
mod convert;
mod dev;
mod disk_space;
mod dynamodb;
mod error_response;
mod exit;
mod ffi;
mod hosting;
mod http;
mod identity;
mod keys;
mod lifecycle;
mod listener;
mod log_limit;
mod logging;
mod metrics;
mod middleware;
mod net;
mod node;
mod peers;
mod ranges;
mod recorder;
mod redis;
mod revalidate;
mod router;
mod rpc;
mod serve;
mod slow_requests;
mod startup;
mod systemd;
#[cfg(feature = "testing")]
mod testing;
#[cfg(not(feature = "testing"))]
#[path = "no_testing.rs"]
mod testing;
mod time_sync;

use elastickv_sys::process;
use mimalloc::MiMalloc;

use crate::args::ServerCommand;
use crate::exit::ServerExitCode;

/// A write request allocates memory on one thread and frees it on another thread. With this pattern, the allocator of
/// the C library would use 10% of the CPU time.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Runs the program with the arguments of this process, and ends the process.
pub fn main() -> ! {
    run().map_or_else(exit::report, |()| ServerExitCode::Done).exit()
}

fn run() -> anyhow::Result<()> {
    process::create_private_files();
    process::disable_huge_pages();
    match args::parse()? {
        ServerCommand::Run(config) => {
            let logs = logging::start(&config);
            serve::run(*config, logs)
        }
        ServerCommand::Check(settings) => {
            exit::print(&settings.to_string());
            Ok(())
        }
    }
}
