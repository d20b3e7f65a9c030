//! The metrics of SQS queues. Only the node that does their background work has values.

use std::cmp::Reverse;

use elastickv_sqs::QueueMeasurement;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::MetricsPage;

/// Each queue has four time series, so only this many of the deepest queues are reported, and as many with the oldest
/// messages. Dead-letter queues are counted separately.
const MAX_QUEUES: usize = 200;

impl MetricsPage {
    pub(super) fn read_queues(&mut self, queues: Vec<QueueMeasurement>) {
        let [messages, ages] = [(); 2].map(|()| Family::<Vec<(&str, String)>, Gauge>::default());
        for QueueMeasurement { id, has_dead_letters, depth } in
            [false, true].into_iter().flat_map(|kind| notable(&queues, kind))
        {
            let labels = vec![("queue", id), ("dead_letter", has_dead_letters.to_string())];
            for (state, count) in
                [("visible", depth.visible), ("in_flight", depth.in_flight), ("delayed", depth.delayed)]
            {
                let labels = [&[("state", state.to_owned())], &labels[..]].concat();
                messages.get_or_create(&labels).set(count.cast_signed());
            }
            ages.get_or_create(&labels).set((depth.oldest_ms.unwrap_or_default() / 1000).cast_signed());
        }
        self.registry.register("sqs_messages", "Messages, by the id of the queue and by state", messages);
        let help = "Age of the oldest message, by the id of the queue";
        self.registry.register("sqs_oldest_message_age_seconds", help, ages);
    }
}

fn notable(all: &[QueueMeasurement], has_dead_letters: bool) -> Vec<QueueMeasurement> {
    let mut queues =
        Vec::from_iter(all.iter().filter(|queue| queue.has_dead_letters == has_dead_letters).cloned());
    queues.sort_by_key(|queue| Reverse(queue.depth.messages()));
    queues.get_mut(MAX_QUEUES..).unwrap_or_default().sort_by_key(|queue| Reverse(queue.depth.oldest_ms));
    queues.truncate(2 * MAX_QUEUES);
    queues
}
