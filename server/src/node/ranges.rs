//! Connects the `ranges` crate, which places ranges and replicas, to this node.

use std::sync::Arc;

use elastickv_ranges::{LocalNode, NodeFacts};

use crate::hosting::Hosting;
use crate::hosting::disk_space::DiskSpaceMonitor;
use crate::node::ServingState;

/// What the balancer needs to know about its node.
#[derive(Debug)]
pub struct BalancerHost {
    pub zone: String,
    pub hosting: Arc<Hosting>,
    pub space: Arc<DiskSpaceMonitor>,
    pub serving_state: Arc<ServingState>,
}

impl LocalNode for BalancerHost {
    fn facts(&self) -> NodeFacts {
        let (state, problems) = (&self.serving_state, self.hosting.problems().into_iter());
        NodeFacts {
            zone: self.zone.clone(),
            drains_replicas: state.drains_replicas(),
            accepts_work: !state.is_stopping() && self.hosting.obstacle().is_none(),
            free_bytes: self.space.space().free,
            reserved_bytes: self.space.reserve,
            problems: problems.map(|problem| ((problem.group, problem.replica), problem.reason)).collect(),
        }
    }
}
