//! Settings and fault injection for test builds. Release builds use `no_testing.rs` instead.

use std::io;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use elastickv_crypto::nonce_hooks;
use elastickv_engine::LsmOptions;
use elastickv_fsm::{PlanningRule, PlanningRules, SupportedVersions};
use elastickv_kek::Kek;
use elastickv_sys::clock::{SharedClock, SystemClock};
use elastickv_sys::files::{SharedFiles, SystemFiles};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_test_support::clock::ShiftedClock;
use elastickv_test_support::failing_files::{FailingFiles, FailureRules, RuleFile};
use elastickv_test_support::lossy_files::{LossyFiles, SyncBehavior};
use elastickv_test_support::{failing_kek, failpoints, nonce_recorder};
use elastickv_txn::HybridClock;

/// Flags that only test builds have.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Test builds only")]
pub struct TestingSettings {
    /// Keep unsynced data in memory, so that killing the process loses it.
    #[arg(long = "testing-file-layer", value_name = "LAYER")]
    file_layer: Option<FileLayer>,
    /// File with rules that make file calls fail. The node reads it at each call.
    #[arg(long = "testing-failures-file", value_name = "FILE")]
    failures_file: Option<PathBuf>,

    /// File with the offset of the wall clock in milliseconds.
    #[arg(long = "testing-wall-offset-file", value_name = "FILE")]
    wall_offset_file: Option<PathBuf>,
    /// Let other processes of the same user read the memory and the open files of this process.
    #[arg(long = "testing-traceable")]
    traceable: bool,
    /// Make memtables and tables so small that a few writes cause flushes and compactions.
    #[arg(long = "testing-tiny-stores")]
    tiny_stores: bool,
    /// Disable safety rules, to prove that a test notices it.
    #[arg(long = "testing-without", value_name = "RULES", value_delimiter = ',')]
    without: Vec<SafetyRule>,
    /// Directory in which the node reports the failpoints that it reaches, and reads the action for each failpoint.
    #[arg(long = "testing-points-dir", value_name = "DIR")]
    points_dir: Option<PathBuf>,
    /// File to which each used nonce is written.
    #[arg(long = "testing-nonces-file", value_name = "FILE")]
    nonces_file: Option<PathBuf>,
    /// Initial value of the nonce counter.
    #[arg(long = "testing-first-nonce", value_name = "COUNTER")]
    first_nonce: Option<u64>,
    /// File that controls when KEKs are unavailable.
    #[arg(long = "testing-kek-fault-file", value_name = "FILE")]
    kek_fault_file: Option<PathBuf>,
    /// Pretend to be a build that supports these cluster versions.
    #[arg(long = "testing-cluster-versions", value_name = "OLDEST-NEWEST", value_parser = parse_versions)]
    cluster_versions: Option<SupportedVersions>,
}

fn parse_versions(text: &str) -> Result<SupportedVersions, std::num::ParseIntError> {
    let (oldest, newest) = text.split_once('-').unwrap_or((text, text));
    Ok(SupportedVersions::new(oldest.parse()?, newest.parse()?))
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FileLayer {
    Losing,
    /// Like `Losing`, but synced data is lost, too.
    LosingIgnoringSync,
}

/// Whether a test asks for access to the rows of the adapters.
pub fn is_internal(headers: &http::HeaderMap) -> bool {
    headers.contains_key("x-elastickv-testing-internal")
}

impl TestingSettings {
    pub fn files(&self) -> io::Result<SharedFiles> {
        let files = self.lossy_files()?;
        Ok(match &self.failures_file {
            Some(file) => FailingFiles::with_rules(files, FailureRules::from_file(RuleFile(file.clone()))),
            None => files,
        })
    }

    fn lossy_files(&self) -> io::Result<SharedFiles> {
        let syncs = match self.file_layer {
            None => return Ok(SystemFiles::shared()),
            Some(FileLayer::Losing) => SyncBehavior::Honoured,
            Some(FileLayer::LosingIgnoringSync) => SyncBehavior::Ignored,
        };
        let files: SharedFiles = LossyFiles::over(SystemFiles::shared(), syncs)?;
        Ok(files)
    }

    /// Activates the settings that apply to the whole process. The test shares some files with the node, such as
    /// `nonces_file`. These files are on the real disk, not on the simulated disk.
    pub fn activate(&self) -> io::Result<()> {
        self.without.iter().for_each(|rule| rule.disable());
        if let Some(versions) = self.cluster_versions {
            versions.pretend();
        }
        if let Some(dir) = &self.points_dir {
            failpoints::activate(dir)?;
        }
        if let Some(counter) = self.first_nonce {
            nonce_hooks::begin_at(counter);
        }
        match &self.nonces_file {
            Some(file) => nonce_recorder::record_nonces(&SystemFiles::shared(), file),
            None => Ok(()),
        }
    }

    pub fn is_traceable(&self) -> bool {
        self.traceable
    }

    pub fn clock(&self) -> SharedClock {
        let clock = SystemClock::shared();
        match &self.wall_offset_file {
            Some(file) => ShiftedClock::over(clock, file),
            None => clock,
        }
    }

    pub fn hybrid_clock(&self, clock: SharedClock) -> HybridClock {
        if self.without.contains(&SafetyRule::Ceiling) {
            HybridClock::following_wall_clock(clock)
        } else if self.without.contains(&SafetyRule::MajorityClock) {
            HybridClock::new(clock)
        } else {
            HybridClock::unsynchronized(clock)
        }
    }

    pub fn store_options(&self, options: LsmOptions) -> LsmOptions {
        if self.without.contains(&SafetyRule::Memtables) {
            return LsmOptions { memtable_bytes: 0, max_memtable_bytes: 0, ..options };
        }
        if self.tiny_stores {
            return LsmOptions {
                memtable_bytes: 24 << 10,
                max_memtable_bytes: 1 << 20,
                table_bytes: 16 << 10,
                value_file_bytes: 560,
                ..options
            };
        }
        options
    }

    pub fn planning_rules(&self) -> PlanningRules {
        let rule = self.without.iter().find_map(|rule| match rule {
            SafetyRule::ReadValidation => Some(PlanningRule::ReadSets),
            SafetyRule::Sessions => Some(PlanningRule::Idempotency),
            // Without this rule, timestamps come from the wall clock and may decrease.
            SafetyRule::Ceiling => Some(PlanningRule::Timestamps),
            SafetyRule::StrictlyAbove => Some(PlanningRule::StrictlyAbove),
            SafetyRule::KeyFloor => Some(PlanningRule::KeyFloor),
            SafetyRule::Locks => Some(PlanningRule::Locks),
            _ => None,
        });
        rule.map_or_default(PlanningRules::without)
    }

    pub fn kek(&self, kek: Kek) -> Kek {
        match &self.kek_fault_file {
            Some(switch) => failing_kek::controlled_by(kek, SystemFiles::shared(), switch),
            None => kek,
        }
    }
}
