//! What clients can do now.

use elastickv_health::{Health, Service};
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::{Cell, Tone, states};

states! {
    pub enum ServiceState { Works, Slow, Partial, Fails, Unknown }
}

/// Each field is "works", "slow", "partial" (some requests fail), "fails" or "unknown".
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ServiceView {
    pub reads: ServiceState,
    pub writes: ServiceState,
}

impl From<Service> for ServiceState {
    fn from(service: Service) -> Self {
        match service {
            Service::Works => Self::Works,
            Service::Slow => Self::Slow,
            Service::Partial => Self::Partial,
            Service::Fails => Self::Fails,
            Service::Unknown => Self::Unknown,
        }
    }
}

impl ServiceState {
    fn text(self, requests: &str) -> String {
        match self {
            Self::Works => format!("{requests} work"),
            Self::Slow => format!("{requests} are slow"),
            Self::Partial => format!("some {requests} fail"),
            Self::Fails => format!("all {requests} fail"),
            Self::Unknown => format!("it is unknown whether {requests} work"),
        }
    }

    fn has_failures(self) -> bool {
        matches!(self, Self::Partial | Self::Fails)
    }
}

impl ServiceView {
    pub fn of(health: &Health) -> Self {
        Self { reads: health.reads().into(), writes: health.writes().into() }
    }

    pub fn is_normal(self) -> bool {
        self.reads == ServiceState::Works && self.writes == ServiceState::Works
    }

    pub fn text(self) -> String {
        if self.reads == self.writes {
            self.reads.text("reads and writes")
        } else {
            format!("{}; {}", self.reads.text("reads"), self.writes.text("writes"))
        }
    }

    pub fn line(self) -> Cell {
        let tone = if self.is_normal() {
            Tone::Good
        } else if self.writes.has_failures() {
            Tone::Bad
        } else {
            Tone::Warn
        };
        Cell::new(tone, format!("Clients: {}", self.text()))
    }
}
