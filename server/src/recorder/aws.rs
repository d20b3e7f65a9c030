//! The metrics of the AWS protocols. Labels contain only names that this program defines, never a client's input.

use std::sync::Arc;

use elastickv_aws::{FinishedRequest, PortStatistics};
use elastickv_proto::v1::Protocol;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::{ActivityLog, ClientLatency, Label, MetricsRecorder};

#[derive(derive_more::Debug)]
pub struct AwsMetrics {
    clients: Gauge,
    requests: Family<[(&'static str, String); 2], Counter>,
    seconds: Family<Label<&'static str>, Histogram>,
    latency: Arc<ClientLatency>,
    #[debug(skip)]
    protocol: Protocol,
    activity: Arc<ActivityLog>,
}

impl AwsMetrics {
    pub fn new(
        protocol: Protocol,
        histogram: fn() -> Histogram,
        latency: Arc<ClientLatency>,
        activity: Arc<ActivityLog>,
    ) -> Arc<Self> {
        let seconds = Family::new_with_constructor(histogram);
        Arc::new(Self {
            clients: Gauge::default(),
            requests: Family::default(),
            seconds,
            latency,
            protocol,
            activity,
        })
    }

    fn register(&self, registry: &mut Registry, protocol: &str, [clients, requests, seconds]: [&str; 3]) {
        registry.register(clients, format!("Open {protocol} connections"), self.clients.clone());
        let help = format!("Requests of {protocol} clients, by operation and result");
        registry.register(requests, help, self.requests.clone());
        let help = format!("Duration of requests of {protocol} clients, by operation");
        registry.register(seconds, help, self.seconds.clone());
    }
}

impl MetricsRecorder {
    pub(super) fn register_aws_metrics(&mut self) {
        let names = ["dynamodb_clients", "dynamodb_requests", "dynamodb_request_seconds"];
        self.dynamodb.register(&mut self.registry, "DynamoDB", names);
        self.sqs.register(&mut self.registry, "SQS", ["sqs_clients", "sqs_requests", "sqs_request_seconds"]);
        self.s3.register(&mut self.registry, "S3", ["s3_clients", "s3_requests", "s3_request_seconds"]);
    }
}

impl PortStatistics for AwsMetrics {
    fn connections_changed(&self, by: i64) {
        self.clients.inc_by(by);
    }

    fn request_finished(&self, FinishedRequest { operation, result, took, reflects_load }: FinishedRequest) {
        self.activity.count(self.protocol, 1, (result != "Ok").into());
        // A long poll waits on purpose.
        if operation != "ReceiveMessage" {
            self.activity.add_duration(self.protocol, operation, took);
        }
        let labels = [("operation", operation.to_owned()), ("result", result)];
        self.requests.get_or_create(&labels).inc();
        self.seconds.get_or_create(&[("operation", operation)]).observe(took.as_secs_f64());
        if reflects_load {
            self.latency.add(took);
        }
    }
}
