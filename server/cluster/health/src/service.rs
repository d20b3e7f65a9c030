//! What clients get from the whole cluster.

use crate::{Availability, CONTROL, Health};

/// Whether the reads, or the writes, of all keys work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Service {
    Works,
    Slow,
    /// Some keys or some kinds of requests fail.
    Partial,
    Fails,
    Unknown,
}

impl Availability {
    pub fn reads(self) -> Service {
        match self {
            Self::Available | Self::Slow | Self::Full => Service::Works,
            Self::ReadOnly => Service::Partial,
            Self::Unavailable => Service::Fails,
            Self::Unknown => Service::Unknown,
        }
    }

    pub fn writes(self) -> Service {
        match self {
            Self::Available => Service::Works,
            Self::Slow => Service::Slow,
            Self::Full | Self::ReadOnly | Self::Unavailable => Service::Fails,
            Self::Unknown => Service::Unknown,
        }
    }
}

impl Health {
    pub fn reads(&self) -> Service {
        self.service(Availability::reads)
    }

    pub fn writes(&self) -> Service {
        self.service(Availability::writes)
    }

    fn service(&self, of_group: fn(Availability) -> Service) -> Service {
        let with_keys = self.used_groups().filter(|(id, _)| *id != CONTROL || !self.is_control_group_empty);
        let all = Vec::from_iter(with_keys.map(|(_, group)| of_group(group.availability)));
        let any = |service| all.contains(&service);
        // Even without keys, the control group chooses the timestamps of gRPC transactions.
        let has_failure = any(Service::Fails) || any(Service::Partial) || self.control().has_failed();
        let has_success = any(Service::Works) || any(Service::Slow) || any(Service::Partial);
        let has_failing_keys = self.problems.iter().any(|(_, problem)| problem.affects_keys());
        if (has_failure || has_failing_keys) && has_success {
            Service::Partial
        } else if any(Service::Unknown) {
            Service::Unknown
        } else if has_failure {
            Service::Fails
        } else if any(Service::Slow) {
            Service::Slow
        } else {
            Service::Works
        }
    }
}
