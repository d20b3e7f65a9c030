//! The suites, and their installation.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use elastickv_tests::conformance::{Results, SourceArchive, runner};
use elastickv_tests::{debian, python, scale, workspace};

use super::resp_compatibility;

const CORE_UNITS: [&str; 9] = [
    "unit/type/string",
    "unit/type/incr",
    "unit/type/hash",
    "unit/type/list",
    "unit/type/set",
    "unit/type/zset",
    "unit/expire",
    "unit/keyspace",
    "unit/scan",
];
const OTHER_UNITS: [&str; 9] = [
    "unit/multi",
    "unit/scripting",
    "unit/type/stream",
    "unit/type/stream-cgroups",
    "unit/pubsub",
    "unit/bitops",
    "unit/hyperloglog",
    "unit/geo",
    "unit/sort",
];
/// Tests with these tags need debugging commands, replicas or eviction.
const EXCLUDED_TAGS: &str = "-needs:debug -needs:repl -needs:config-maxmemory -needs:reset";

/// The source of Redis in Debian 12.
const REDIS: SourceArchive = SourceArchive {
    file: "redis_7.0.15.orig.tar.gz",
    sha256: "4b1dc4ee6d622a09fff9c6777191209750fb5e5a725ef78ea012d6eef4c22982",
};
const REDIS_PY: SourceArchive = SourceArchive {
    file: "redis-8.2.1.tar.gz",
    sha256: "5006c60d5f9d2e907cd8e6c6c86353cac4e98373a3325f12bbfca8d160c5f9c7",
};

#[derive(Clone, Copy, Debug)]
pub enum Suite {
    /// One file of Redis' own tests.
    Tcl(&'static str),
    RedisPy,
    RespCompatibility,
}

impl Suite {
    /// The slowest suite comes first, so that other suites can run at the same time.
    pub fn all() -> impl Iterator<Item = Self> {
        let units = CORE_UNITS.into_iter().chain(OTHER_UNITS).map(Self::Tcl);
        [Self::RedisPy].into_iter().chain(units).chain([Self::RespCompatibility])
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Tcl(unit) => unit,
            Self::RedisPy => "redis-py",
            Self::RespCompatibility => "resp-compatibility",
        }
    }

    pub fn is_core(self) -> bool {
        CORE_UNITS.contains(&self.name())
    }

    pub async fn run(self, tools: &Tools, server: SocketAddr, skipped: &[&str]) -> Result<Results> {
        let skip_file = tempfile::NamedTempFile::new()?;
        fs::write(&skip_file, skipped.join("\n"))?;
        let command = |interpreter: &Path, script: &str, dir: &Path| {
            let mut command = tokio::process::Command::new(interpreter);
            command.current_dir(dir).arg(workspace::root().join(script));
            command.arg(server.port().to_string()).arg(skip_file.path());
            command
        };
        match self {
            Self::Tcl(unit) => {
                let script = "tests/suites/redis/conformance/tcl_runner.tcl";
                let tags = format!("{EXCLUDED_TAGS}{}", scale::pick(" -slow", ""));
                runner::run(command("tclsh".as_ref(), script, &tools.redis).args([unit, &tags])).await
            }
            Self::RedisPy => {
                runner::run(&mut command(&tools.python, "tests/python/redis_py_suite.py", &tools.redis_py))
                    .await
            }
            Self::RespCompatibility => resp_compatibility::run(server, skipped).await,
        }
    }
}

#[derive(Debug)]
pub struct Tools {
    python: PathBuf,
    /// The source trees.
    redis: PathBuf,
    redis_py: PathBuf,
}

impl Tools {
    pub fn install() -> Result<Self> {
        debian::require("tclsh", "tcl")?;
        let python = python::redis_environment()?;
        let redis = REDIS.install("redis-source", |dir| debian::download_source("redis", dir))?;
        let redis_py = REDIS_PY.install_from_pypi(&python, "redis", "8.2.1")?;
        Ok(Self { python, redis, redis_py })
    }
}
