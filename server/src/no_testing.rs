//! Release builds use this module instead of `testing.rs`. It has the same interface, but no flags and no effect.

use std::io;

use elastickv_engine::LsmOptions;
use elastickv_fsm::PlanningRules;
use elastickv_kek::Kek;
use elastickv_sys::clock::{SharedClock, SystemClock};
use elastickv_sys::files::{SharedFiles, SystemFiles};
use elastickv_txn::HybridClock;

#[derive(Clone, Debug, Default, clap::Args)]
pub struct TestingSettings {}

pub fn is_internal(_: &http::HeaderMap) -> bool {
    false
}

impl TestingSettings {
    pub fn files(&self) -> io::Result<SharedFiles> {
        Ok(SystemFiles::shared())
    }

    pub fn activate(&self) -> io::Result<()> {
        Ok(())
    }

    pub fn is_traceable(&self) -> bool {
        false
    }

    pub fn clock(&self) -> SharedClock {
        SystemClock::shared()
    }

    pub fn hybrid_clock(&self, clock: SharedClock) -> HybridClock {
        HybridClock::unsynchronized(clock)
    }

    pub fn store_options(&self, options: LsmOptions) -> LsmOptions {
        options
    }

    pub fn planning_rules(&self) -> PlanningRules {
        PlanningRules::default()
    }

    pub fn kek(&self, kek: Kek) -> Kek {
        kek
    }
}
