//! Logs the duration and the result of slow requests, but never their content. Each line also shows the time that
//! recent writes spent in each stage.
//!
//! Privileged calls are not logged here, because their duration depends on the work they start. They appear
//! in the audit log. For streams, only the time until the response starts is measured.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use elastickv_proto::v1::Protocol;
use elastickv_sys::clock::MonotonicTime;
use tonic::Code;

use crate::convert;
use crate::listener::Caller;
use crate::listener::access::AccessClass;
use crate::node::Node;
use crate::rpc::revalidate::is_client_stream;

/// Measures a call until its response starts, or until its client disconnects.
#[derive(Debug)]
pub struct RequestTimer {
    node: Arc<Node>,
    class: AccessClass,
    caller: Arc<Caller>,
    start: MonotonicTime,
    is_running: bool,
}

impl RequestTimer {
    pub fn start(node: Arc<Node>, class: AccessClass, caller: Arc<Caller>) -> Self {
        let start = node.clock.now();
        Self { node, class, caller, start, is_running: true }
    }

    pub fn finish(mut self, code: Code) {
        self.is_running = false;
        let took = self.node.clock.now().since(self.start);
        self.node.metrics.record_call(&self.caller.path, took);
        self.record_activity(took, code);
        self.log_if_slow(took, format_args!("{code:?}"));
    }

    fn record_activity(&self, took: Duration, code: Code) {
        if let Some(("/RawKV" | "/TransactionalKV" | "/elastickv.v1.Txn", operation)) =
            self.caller.path.rsplit_once('/')
        {
            self.node.metrics.activity.count(Protocol::Kv, 1, (code != Code::Ok).into());
            self.node.metrics.activity.add_duration(Protocol::Kv, operation, took);
        }
    }

    fn log_if_slow(&self, took: Duration, result: fmt::Arguments<'_>) {
        if !matches!(self.class, AccessClass::State | AccessClass::Read | AccessClass::Write)
            || self.node.config.slow_request.is_none_or(|limit| took < limit)
        {
            return;
        }
        self.node.metrics.record_slow_call(&self.caller.path);
        let Some(suppressed) = self.node.slow_request_log.admit(self.node.clock.now()) else { return };
        let Caller { path: call, request_id, .. } = &*self.caller;
        let (duration_ms, result) = (convert::millis(took), result.to_string());
        let stages_ms = self.node.metrics.stages.latest();
        let pending_writes = self.node.store.groups().control().pending_writes();
        if is_client_stream(call) {
            let message = "slow start of a response stream";
            tracing::warn!(call, duration_ms, result, request_id, suppressed, "{message}");
            return;
        }
        tracing::warn!(
            call,
            duration_ms,
            result,
            request_id,
            stages_ms,
            pending_writes,
            suppressed,
            "slow request"
        );
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        if self.is_running {
            let took = self.node.clock.now().since(self.start);
            self.record_activity(took, Code::Cancelled);
            self.log_if_slow(took, format_args!("cancelled by the client"));
        }
    }
}
