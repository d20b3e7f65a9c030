//! The `elastickv` server. One process is one node.
//!
//! The modules form layers. Each module uses only the modules above it.

mod build;
mod coalesce;
mod ffi;
mod stderr;

mod exit;

#[cfg(feature = "testing")]
mod testing;
#[cfg(not(feature = "testing"))]
#[path = "no_testing.rs"]
mod testing;

mod config;
mod identity;
mod net;

mod convert;
mod current_rows;
mod environment;
mod logging;
mod recorder;
mod refusal;
mod row_formats;

mod error_response;
mod listener;
mod peers;

mod keys;

mod hosting;
mod issuer_keys;
mod lost_rows;
mod quotas;

mod node;
mod protocols;

mod erasure;

mod boot;
mod lifecycle;
mod metrics;

mod ports;
mod rpc;
mod serve;
#[cfg(feature = "testing")]
pub mod simulation;

use elastickv_sys::process;
use mimalloc::MiMalloc;

use crate::config::args::{self, ServerCommand};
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
    match args::parse(std::env::args_os())? {
        ServerCommand::Run(config) => {
            stderr::start()?;
            let logs = logging::start(&config);
            serve::run(*config, logs)
        }
        ServerCommand::Check(config) => {
            exit::print(&config.settings.to_string());
            exit::print(&boot::check_files(&config)?);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[expect(clippy::disallowed_methods, reason = "the test reads the source code")]
    fn code(path: &Path) -> String {
        let Ok(entries) = std::fs::read_dir(path) else {
            return std::fs::read_to_string(path).unwrap_or_default();
        };
        entries.map(|entry| code(&entry.unwrap().path())).collect()
    }

    #[test]
    fn each_module_uses_only_the_modules_above_it() {
        let declared = |line: &'static str| line.trim_start_matches("pub ").strip_circumfix("mod ", ';');
        let mut modules: Vec<_> = include_str!("lib.rs").lines().filter_map(declared).collect();
        modules.dedup();
        for (position, module) in modules.iter().enumerate() {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(module);
            let code = code(&path) + &code(&path.with_extension("rs"));
            for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
                let is_used = |lower: &&&str| {
                    ["::", ";"].iter().any(|end| line.contains(&format!("crate::{lower}{end}")))
                };
                assert_eq!(modules[position + 1..].iter().find(is_used), None, "{module}: {line}");
            }
        }
    }
}
