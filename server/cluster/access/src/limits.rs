//! Limits for the connections and requests of a user. Each node counts only its own clients.

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::token_bucket;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::identity::Identity;
use crate::refusal::AccessRefusal;

/// After a pause, a user can send the requests of this much time at once.
const BURST: Duration = Duration::from_secs(1);

/// Counts a connection for the user of its last request, until this value is dropped.
#[derive(Default, Debug)]
pub struct ConnectionSlot {
    claimed: Mutex<Option<Arc<()>>>,
    /// The last actor whose login is recorded.
    pub(crate) actor: Mutex<String>,
}

impl ConnectionSlot {
    /// Checks both limits, for a protocol whose clients retry a refused request.
    pub fn admit(&self, identity: &Identity) -> Result<(), AccessRefusal> {
        self.claim(identity)?;
        identity.admit_request().map_err(|(_, error)| error)
    }

    pub fn claim(&self, identity: &Identity) -> Result<(), AccessRefusal> {
        let mut claimed = self.claimed.lock();
        let Identity::User(user) = identity else {
            *claimed = None;
            return Ok(());
        };
        if claimed.as_ref().is_some_and(|claimed| Arc::ptr_eq(claimed, &user.usage.connections)) {
            return Ok(());
        }
        let slot = user.usage.connections.clone();
        // One reference belongs to the user. The others are connections, including this one.
        let connections = Arc::strong_count(&slot) - 1;
        if let Some(limit) = user.limits.connections
            && connections > limit.get() as usize
        {
            return Err(AccessRefusal::UserLimit {
                user: user.name.clone(),
                limit,
                unit: "connections".into(),
            });
        }
        *claimed = Some(slot);
        Ok(())
    }
}

impl Identity {
    /// Counts a request. If the rate limit is reached, returns the time until the next request is allowed.
    pub fn admit_request(&self) -> Result<(), (Duration, AccessRefusal)> {
        let Self::User(user) = self else { return Ok(()) };
        let Some(limit) = user.limits.requests_per_second else { return Ok(()) };
        let cost = token_bucket::cost(1, limit.into());
        user.usage.requests.lock().try_take(cost, BURST, Instant::now()).map_err(|pause| {
            let unit = "requests per second".into();
            (pause, AccessRefusal::UserLimit { user: user.name.clone(), limit, unit })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::{ActiveUser, UserLimits};

    fn limited(connections: u32, rate: u32) -> Identity {
        let limits = UserLimits {
            connections: NonZeroU32::new(connections),
            requests_per_second: NonZeroU32::new(rate),
        };
        Identity::User(Arc::new(ActiveUser {
            author: Default::default(),
            name: "shop".into(),
            login: None,
            roles: Default::default(),
            permissions: Default::default(),
            limits,
            usage: Arc::default(),
        }))
    }

    #[test]
    fn a_closed_connection_frees_its_slot() {
        let user = limited(1, 0);
        let first = ConnectionSlot::default();
        let second = ConnectionSlot::default();
        assert!(first.claim(&user).is_ok() && first.claim(&user).is_ok());
        assert!(second.claim(&user).is_err());
        drop(first);
        assert!(second.claim(&user).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_limit_allows_the_requests_of_one_second_at_once() {
        let user = limited(0, 10);
        assert_eq!((0..100).filter(|_| user.admit_request().is_ok()).count(), 10);
        let (pause, _) = user.admit_request().unwrap_err();
        assert_eq!(pause, Duration::from_millis(100));
        tokio::time::advance(pause).await;
        assert_eq!((0..100).filter(|_| user.admit_request().is_ok()).count(), 1);
    }
}
