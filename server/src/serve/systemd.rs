//! Notifies systemd when the node has started and when it is stopping. The status text shows whether the node is ready.
//!
//! `READY=1` means only that the startup checks have passed. The node serves requests only when a majority of the
//! voters is running. `READY=1` must not wait for a majority, because systemd may start the nodes one by one.

use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;

use crate::node::Node;

const STATUS_INTERVAL: Duration = Duration::from_secs(1);

pub fn started(node: &Arc<Node>) {
    notify(NotifyState::Ready);
    if std::env::var_os("NOTIFY_SOCKET").is_some() {
        node.store.supervisor().start("systemd", report_status(node.clone()));
    }
}

pub fn stopping() {
    notify(NotifyState::Stopping);
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

async fn report_status(node: Arc<Node>) {
    let mut reported = String::new();
    loop {
        let status = status(&node);
        if status != reported {
            notify(NotifyState::Status(&status));
            reported = status;
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

fn status(node: &Node) -> String {
    let reasons = node.reasons();
    if reasons.is_empty() {
        return "serving".to_owned();
    }
    let reasons: Vec<_> = reasons.iter().map(ToString::to_string).collect();
    format!("not ready: {}", reasons.join("; ").replace('\n', " "))
}
