//! The metrics of DynamoDB clients. Labels contain only names that this program defines, never a client's input.

use elastickv_dynamodb::{FinishedRequest, Statistics};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::{Label, MetricsRecorder};

#[derive(Debug)]
pub struct DynamodbMetrics {
    clients: Gauge,
    requests: Family<[(&'static str, String); 2], Counter>,
    seconds: Family<Label<&'static str>, Histogram>,
}

impl DynamodbMetrics {
    pub fn new(histogram: fn() -> Histogram) -> Self {
        let seconds = Family::new_with_constructor(histogram);
        Self { clients: Gauge::default(), requests: Family::default(), seconds }
    }

    pub fn register(&self, registry: &mut Registry) {
        registry.register("dynamodb_clients", "Open DynamoDB connections", self.clients.clone());
        let help = "Requests of DynamoDB clients, by operation and result";
        registry.register("dynamodb_requests", help, self.requests.clone());
        let help = "Duration of requests of DynamoDB clients, by operation";
        registry.register("dynamodb_request_seconds", help, self.seconds.clone());
    }
}

impl Statistics for MetricsRecorder {
    fn connections_changed(&self, by: i64) {
        self.dynamodb.clients.inc_by(by);
    }

    fn request_finished(&self, FinishedRequest { operation, result, took, reflects_load }: FinishedRequest) {
        let labels = [("operation", operation.to_owned()), ("result", result)];
        self.dynamodb.requests.get_or_create(&labels).inc();
        self.dynamodb.seconds.get_or_create(&[("operation", operation)]).observe(took.as_secs_f64());
        if reflects_load {
            self.clients.add(took);
        }
    }
}
