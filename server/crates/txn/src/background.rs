//! Tasks that end when their owner is dropped.

use std::future::Future;
use std::sync::Arc;

use tokio::sync::oneshot;

/// A task that runs until the last clone of this handle is dropped.
#[derive(Clone, Debug)]
pub struct BackgroundTask(#[expect(dead_code, reason = "only kept alive")] Arc<oneshot::Sender<()>>);

impl BackgroundTask {
    pub fn start(work: impl Future<Output = ()> + Send + 'static) -> Self {
        let (alive, dropped) = oneshot::channel();
        elastickv_sys::task::spawn(async move {
            tokio::select! {
                () = work => {}
                _ = dropped => {}
            }
        });
        Self(Arc::new(alive))
    }
}
