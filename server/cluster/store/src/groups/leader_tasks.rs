//! Background work that runs on the leader of each group.
//!
//! Tasks and replicas can be added in any order. Each task starts exactly once for each replica.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;

use super::replica::Group;

type LeaderTask = Arc<dyn Fn(Arc<Group>) -> BoxFuture<'static, ()> + Send + Sync>;

#[derive(Default, derive_more::Debug)]
#[debug("LeaderTasks")]
pub(super) struct LeaderTasks {
    tasks: Vec<(&'static str, LeaderTask)>,
    groups: Vec<Weak<Group>>,
}

impl LeaderTasks {
    pub fn add_group(&mut self, group: &Arc<Group>) {
        for (name, task) in &self.tasks {
            start_while_leading(group, name, task.clone());
        }
        self.groups.retain(|group| group.strong_count() > 0);
        self.groups.push(Arc::downgrade(group));
    }

    pub fn add_task(&mut self, name: &'static str, task: LeaderTask) {
        for group in self.groups.iter().filter_map(Weak::upgrade) {
            start_while_leading(&group, name, task.clone());
        }
        self.tasks.push((name, task));
    }
}

fn start_while_leading(group: &Arc<Group>, name: &'static str, task: LeaderTask) {
    let its_group = group.clone();
    group.handle().while_leading(name, move || task(its_group.clone()));
}
