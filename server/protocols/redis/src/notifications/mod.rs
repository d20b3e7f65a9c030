//! Keyspace notifications (ADR 79). The leader that commits a change publishes its events.
//!
//! So `notify-keyspace-events` is a setting of the whole cluster. It is a row, and each node keeps a copy in memory.

mod events;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{
    AtomicWrite, Call, Consistency, Expiry, KeyUpdate, Procedure, ReadAt, Requester, Store, StoreError,
};
use elastickv_sys::periodic;
use elastickv_sys::worker::WorkerError;
use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::pubsub::{MAX_CHANNEL_BYTES, PublishedMessage};
use crate::storage::EVENTS_KEY;
pub use events::events_of;

/// The letter `A` stands for the first ten letters.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
const ALL_CLASSES: u16 = (1 << 10) - 1;
/// A node that has missed a change of the setting finds it after this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The value of `notify-keyspace-events`. Each letter is a bit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct EventFlags(u16);

/// The setting, and the time of its last change.
#[derive(Default, Debug)]
pub struct Notifications(watch::Sender<(EventFlags, Timestamp)>);

impl EventFlags {
    pub fn parse(text: &[u8]) -> Option<Self> {
        let bits = |letter| if letter == b'A' { Some(ALL_CLASSES) } else { Self::bit(letter) };
        text.iter().try_fold(0, |all, letter| Some(all | bits(*letter)?)).map(Self)
    }

    fn bit(letter: u8) -> Option<u16> {
        LETTERS.iter().position(|known| *known == letter).map(|position| 1 << position)
    }

    pub fn has(self, letter: u8) -> bool {
        Self::bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    pub fn is_on(self) -> bool {
        self.0 != 0 && (self.has(b'K') || self.has(b'E'))
    }

    /// The messages for one event. `class` is its letter.
    pub fn messages(self, database: u8, key: &Bytes, (class, event): (u8, &str)) -> Vec<PublishedMessage> {
        let event = Bytes::from(event.replace('|', "-"));
        let kinds = [(b'K', "keyspace", key, &event), (b'E', "keyevent", &event, key)].into_iter();
        let wanted = kinds.filter(|(letter, ..)| self.has(class) && self.has(*letter));
        let message = |(_, kind, suffix, payload): (_, _, &Bytes, &Bytes)| PublishedMessage {
            channel: [format!("__{kind}@{database}__:").as_bytes(), suffix].concat().into(),
            payload: Bytes::copy_from_slice(payload),
            is_sharded: false,
        };
        wanted.map(message).filter(|message| message.channel.len() <= MAX_CHANNEL_BYTES).collect()
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.0 & ALL_CLASSES == ALL_CLASSES;
        let rest = if has_all { Self(self.0 & !ALL_CLASSES) } else { *self };
        let letters = LETTERS.iter().filter(|letter| rest.has(**letter)).map(|letter| char::from(*letter));
        has_all.then_some('A').into_iter().chain(letters).try_for_each(|letter| write!(f, "{letter}"))
    }
}

impl Notifications {
    pub fn start(store: &Store) -> Arc<Self> {
        let notifications = Arc::<Self>::default();
        store.register(notifications.clone());
        store.supervisor().start("Redis notifications", notifications.clone().check_regularly(store.clone()));
        notifications
    }

    pub fn flags(&self) -> EventFlags {
        self.0.borrow().0
    }

    /// Follows the setting, and the timestamp of its last change.
    pub fn subscribe(&self) -> watch::Receiver<(EventFlags, Timestamp)> {
        self.0.subscribe()
    }

    pub async fn change(&self, store: &Store, flags: EventFlags) -> Result<(), StoreError> {
        let changes =
            &[KeyUpdate::Put { key: EVENTS_KEY, value: flags.to_string().into(), expiry: Expiry::Never }];
        let at = store
            .kv()
            .write(Requester::INTERNAL, &AtomicWrite { changes, ..AtomicWrite::default() })
            .await?
            .commit_ts;
        self.adopt((flags, at));
        store.call_members::<Self>(&(flags, at)).await;
        Ok(())
    }

    fn adopt(&self, setting: (EventFlags, Timestamp)) {
        self.0.send_if_modified(|known| (setting.1 > known.1).then(|| *known = setting).is_some());
    }

    async fn check_regularly(self: Arc<Self>, store: Store) {
        let worker = store.supervisor().worker("Redis notifications");
        loop {
            let read =
                store.kv().get(Requester::INTERNAL, &EVENTS_KEY, ReadAt::Newest, Consistency::Stale).await;
            let pause = if read.is_ok() { CHECK_INTERVAL } else { RETRY_INTERVAL };
            if let Some(row) = worker.record_step(read).and_then(|read| read.found) {
                let flags = EventFlags::parse(&row.value).ok_or_else(|| WorkerError {
                    message: "the stored setting is damaged; run CONFIG SET notify-keyspace-events"
                        .to_owned(),
                    is_transient: false,
                });
                worker.record_step(flags.map(|flags| self.adopt((flags, row.commit_ts))));
            }
            worker.end_round();
            periodic::sleep(pause).await;
        }
    }
}

impl Procedure for Notifications {
    const NAME: &'static str = "redis.notifications";
    type Request = (EventFlags, Timestamp);
    type Response = ();

    async fn execute(&self, _: Call<'_>, setting: &Self::Request) -> Result<(), StoreError> {
        self.adopt(*setting);
        Ok(())
    }
}
