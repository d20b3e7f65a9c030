//! Checks the history of each message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The clocks of the servers count whole milliseconds, and two leaders may differ a little.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub struct Period {
    pub begun: Instant,
    pub ended: Instant,
}

#[derive(Debug)]
pub struct Delivery {
    /// The queue of the message, or its dead-letter queue.
    pub queue: &'static str,
    pub message_id: String,
    pub receives: u32,
    pub at: Period,
}

/// Everything that has happened to one message.
#[derive(Default, Debug)]
pub struct MessageHistory {
    /// Set in a FIFO queue. One client sends all messages of a group, in the order of their numbers.
    pub group: Option<String>,
    pub is_acknowledged: bool,
    pub deliveries: Vec<Delivery>,
    /// When clients began to delete the message, with any outcome.
    pub delete_attempts: Vec<Instant>,
    /// When a delete was acknowledged, and by which queue.
    pub deletes: Vec<(&'static str, Instant)>,
    /// When clients began to end the visibility timeout, with the handle of a receive. It also works for later receives.
    pub releases: Vec<(u32, Instant)>,
}

/// The queues must be empty. Returns the problems.
pub fn check(messages: &BTreeMap<u64, MessageHistory>, visibility: Duration) -> Vec<String> {
    let (mut problems, mut last_of_group) = (Vec::new(), BTreeMap::new());
    for (number, message) in messages {
        let previous = message.group.as_ref().and_then(|group| last_of_group.insert(group, message));
        let ids = BTreeSet::from_iter(message.deliveries.iter().map(|delivery| &delivery.message_id));
        let findings = [
            ("lost message", message.is_acknowledged && message.delete_attempts.is_empty()),
            ("duplicate message", ids.len() > 1),
            ("delivered twice", ids.len() == 1 && message.is_delivered_twice(visibility)),
            ("back after its delete", ids.len() == 1 && message.is_back_after_delete()),
            ("out of order", previous.is_some_and(|previous| message.overtakes(previous))),
        ];
        let found = findings.into_iter().filter(|(_, is_found)| *is_found);
        problems.extend(found.map(|(problem, _)| format!("{problem}: {number}, {message:?}")));
    }
    problems
}

impl MessageHistory {
    fn is_delivered_twice(&self, visibility: Duration) -> bool {
        let mut deliveries = Vec::from_iter(&self.deliveries);
        deliveries.sort_by_key(|delivery| delivery.receives);
        deliveries.iter().zip(deliveries.iter().skip(1)).any(|(first, second)| {
            let is_released =
                self.releases.iter().any(|(of, at)| *of <= first.receives && *at <= second.at.ended);
            let is_early = second.at.ended + CLOCK_TOLERANCE < first.at.begun + visibility;
            first.receives == second.receives || (is_early && !is_released)
        })
    }

    fn is_back_after_delete(&self) -> bool {
        let is_late =
            |it: &Delivery| self.deletes.iter().any(|(queue, at)| *queue == it.queue && *at < it.at.begun);
        self.deliveries.iter().any(is_late)
    }

    /// The previous message must be in the same response, or a client must have begun to delete it.
    fn overtakes(&self, previous: &Self) -> bool {
        self.deliveries.iter().any(|delivery| {
            let Period { begun, ended } = delivery.at;
            let is_together =
                previous.deliveries.iter().any(|it| (it.at.begun, it.at.ended) == (begun, ended));
            !is_together && !previous.delete_attempts.iter().any(|at| *at <= ended)
        })
    }
}
