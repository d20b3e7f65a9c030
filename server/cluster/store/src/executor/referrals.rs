//! Brings the conflicting requests of all homes into one lane of the cluster (ADR 118).
//!
//! The jobs of one lane never conflict. So after a conflict, a home *refers* its requests across groups to the *host*,
//! which runs them in its shared lane. This affects only speed, because each commit still validates its reads.

use std::collections::HashMap;
use std::time::Duration;

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::GroupId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::calls::Router;
use crate::groups::Group;

/// After this time, a home tries its own lane again. If the keys are still contended, one conflict renews the referral.
const REFERRAL_TIME: Duration = Duration::from_secs(10);

/// A conflict adds to the score of a home, and a commit subtracts. A referral costs each request a round trip. So on a
/// long link, it needs three conflicts in a row, or a longer series in which every second batch fails.
const CONFLICT_POINTS: u32 = 3;
const COMMIT_POINTS: u32 = 2;
const POINTS_ON_LONG_LINK: u32 = 7;

#[derive(Default, Debug)]
pub(super) struct Referrals(Mutex<HashMap<GroupId, Contention>>);

#[derive(Default, Debug)]
struct Contention {
    score: u32,
    referring_since: Option<Instant>,
}

/// The data group with the lowest id, unless it seems to be down.
pub(super) fn host(router: &Router) -> Option<GroupId> {
    let lowest = router.groups().catalog().groups_in_use().next();
    lowest.filter(|host| {
        router.is_distributed() && !router.seems_down(*host) && !SafetyRule::SharedLane.is_disabled()
    })
}

impl Referrals {
    /// Returns whether the home refers its requests from now on.
    pub fn record_conflict(&self, home: &Group) -> bool {
        let mut homes = self.0.lock();
        let contention = homes.entry(home.id()).or_default();
        contention.score += CONFLICT_POINTS;
        let refers = home.handle().dominant_round_trip().is_none() || contention.score >= POINTS_ON_LONG_LINK;
        if refers {
            *contention = Contention {
                score: contention.score.min(POINTS_ON_LONG_LINK),
                referring_since: Some(Instant::now()),
            };
        }
        refers
    }

    pub fn record_commit(&self, home: GroupId) {
        if let Some(contention) = self.0.lock().get_mut(&home) {
            contention.score = contention.score.saturating_sub(COMMIT_POINTS);
        }
    }

    /// The group to which a home refers its requests now.
    pub fn target_for(&self, router: &Router, home: GroupId) -> Option<GroupId> {
        let since = self.0.lock().get(&home)?.referring_since?;
        (since.elapsed() < REFERRAL_TIME).then(|| host(router))?.filter(|host| *host != home)
    }
}
