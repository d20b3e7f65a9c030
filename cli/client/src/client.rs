//! The client and its settings.

use std::sync::Arc;
use std::time::Duration;

use elastickv_types::PeerAddress;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::connections::NodeConnections;
use crate::discovery::ClusterView;
use crate::{ClusterPin, Credentials, Error, RpcFailure};

/// Longer timeouts are shortened to this one, so that deadlines do not overflow.
const MAX_TIMEOUT: Duration = Duration::from_hours(10 * 365 * 24);

/// The settings of a [`Client`].
#[derive(Clone, derive_more::Debug)]
pub struct Config {
    /// The addresses of some members. One of them must answer when the client connects.
    pub endpoints: Vec<PeerAddress>,
    pub credentials: Credentials,
    /// The cluster that the endpoints must belong to. By default, the first answer decides.
    pub pin: Option<ClusterPin>,
    /// The time limit of a call with all its retries. The default is 30 seconds.
    pub timeout: Duration,
    /// How long to wait for one node. The default is between 2 and 10 seconds, depending on the call.
    pub attempt_timeout: Option<Duration>,
    /// How often the client looks for new members. The default is one minute.
    pub discovery_interval: Duration,
    /// Receives events, for logs, metrics or a progress display. It must not block.
    #[debug(skip)]
    pub observer: Arc<dyn Fn(Event<'_>) + Send + Sync>,
}

impl Config {
    /// The default settings, without TLS. Each endpoint has the form `host:port`.
    pub fn new(endpoints: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, Error> {
        let parse = |text: &str| {
            text.parse().map_err(|error| Error::InvalidArgument(format!("endpoint {text:?}: {error}")))
        };
        let endpoints = endpoints.into_iter().map(|text| parse(text.as_ref())).collect::<Result<_, _>>()?;
        Ok(Self { endpoints, ..Self::default() })
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            credentials: Credentials::default(),
            pin: None,
            timeout: Duration::from_secs(30),
            attempt_timeout: None,
            discovery_interval: Duration::from_mins(1),
            observer: Arc::new(|_| {}),
        }
    }
}

/// What a client reports to [`Config::observer`].
#[derive(Debug)]
pub enum Event<'a> {
    WriteSent,
    /// The outcome of a write is known.
    WriteSettled,
    /// A node has asked for a pause. The call is repeated after it.
    Paused(&'a RpcFailure),
    /// A call has failed on all nodes, and is repeated.
    Retrying(&'a Error),
    /// A transaction runs again after a conflict. Retries are counted from 1.
    Conflict {
        retry: u32,
    },
    /// Another client has the lock with this name.
    WaitingForLock(&'a str),
}

/// The client of one cluster. Clones are cheap, and share the connections.
#[derive(Clone, derive_more::Debug)]
#[debug("Client({:?})", shared.config.endpoints)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    timeout: Duration,
    pub(crate) deadline: Option<Instant>,
    pub(crate) metadata: MetadataMap,
}

pub(crate) struct Shared {
    pub config: Config,
    pub connections: NodeConnections,
    pub cluster: Mutex<ClusterView>,
}

impl Client {
    /// Creates a client without a call. It knows only its endpoints. Applications use [`Self::connect`].
    pub fn unconnected(config: Config) -> Self {
        let connections = NodeConnections::new(config.credentials.dialer().cloned());
        Self::of(Arc::new(Shared { config, connections, cluster: Mutex::default() }))
    }

    pub(crate) fn of(shared: Arc<Shared>) -> Self {
        Self { timeout: shared.config.timeout, shared, deadline: None, metadata: MetadataMap::new() }
    }

    /// Returns a clone with another value of [`Config::timeout`].
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a clone whose calls all end within this time from now, such as those of one transaction. A watch
    /// that works, and the renewals of a lock, continue.
    pub fn within(&self, time: Duration) -> Self {
        let deadline = Instant::now() + time.min(MAX_TIMEOUT);
        let deadline = self.deadline.map_or(deadline, |earlier| earlier.min(deadline));
        Self { deadline: Some(deadline), ..self.clone() }
    }

    /// Returns a clone that sends this metadata with each call.
    pub fn with_metadata(&self, metadata: MetadataMap) -> Self {
        Self { metadata, ..self.clone() }
    }

    /// Returns a clone whose deadline is the timeout from now.
    pub(crate) fn start_timeout(&self) -> Self {
        self.within(self.timeout)
    }

    /// How long a call may take that starts now.
    pub(crate) fn remaining(&self) -> Duration {
        let left = self.deadline.map_or(MAX_TIMEOUT, |deadline| deadline - Instant::now());
        left.min(self.timeout)
    }

    /// Sleeps, unless the deadline comes first. Returns whether it slept.
    pub(crate) async fn sleep(&self, pause: Duration) -> bool {
        if pause >= self.remaining() {
            return false;
        }
        tokio::time::sleep(pause).await;
        true
    }

    pub(crate) fn report(&self, event: Event<'_>) {
        (self.shared.config.observer)(event);
    }
}
