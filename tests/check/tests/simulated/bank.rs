//! Transfers between accounts, and snapshots of all accounts.

use elastickv_check::bank::{Bank, Snapshot};
use elastickv_check::{ClientCall, Findings};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::store::{CommitNumber, SimulatedStore};
use crate::{assert_found, assert_no_findings};

const ACCOUNTS: u64 = 6;
const INITIAL_BALANCE: i64 = 50;
const STEPS: u64 = 400;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BankBug {
    /// Only one of the two accounts is written.
    PartialTransfer,
    /// A concurrent transfer is overwritten.
    LostUpdate,
    /// One account of a snapshot is older than the others.
    TornSnapshot,
}

fn run(bug: Option<BankBug>, mut random: StdRng) -> (Findings, bool) {
    let bank = Bank { accounts: ACCOUNTS, total: ACCOUNTS as i64 * INITIAL_BALANCE };
    let mut store = SimulatedStore::default();
    store.write((0..ACCOUNTS).map(|account| (account, INITIAL_BALANCE)).collect());
    let steps_before_bug = random.random_range(50..STEPS / 2);
    let (mut injected, mut snapshots) = (false, Vec::new());
    for step in 0..STEPS {
        let mut bug_happens = |candidate| {
            let bug_happens = bug == Some(candidate) && step >= steps_before_bug && !injected;
            injected |= bug_happens;
            bug_happens
        };
        let now = store.newest();
        if random.random_ratio(1, 3) {
            let call = ClientCall::committed(0, step, step);
            let mut balances: Vec<_> =
                (0..ACCOUNTS).map(|account| (account, store.read(account, now))).collect();
            let before = store.read(0, CommitNumber(now.0.saturating_sub(10)));
            if balances[0].1 != before && bug_happens(BankBug::TornSnapshot) {
                balances[0].1 = before;
            }
            snapshots.push(Snapshot { call, balances });
            continue;
        }
        let from = random.random_range(0..ACCOUNTS);
        let to = (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
        let amount = random.random_range(1..20);
        let writes = vec![(from, store.read(from, now) - amount), (to, store.read(to, now) + amount)];
        if bug_happens(BankBug::PartialTransfer) {
            store.write(writes[..1].to_vec());
            continue;
        }
        if bug_happens(BankBug::LostUpdate) {
            let third = (0..ACCOUNTS).find(|account| ![from, to].contains(account));
            let third = third.expect("there are more than two accounts");
            store.write(vec![(from, store.read(from, now) - 1), (third, store.read(third, now) + 1)]);
        }
        store.write(writes);
    }
    (bank.check(&snapshots), injected)
}

#[test]
fn correct_bank_has_no_findings() {
    assert_no_findings(|random| run(None, random));
}

#[test]
fn single_bugs_are_always_found() {
    for bug in [BankBug::PartialTransfer, BankBug::LostUpdate, BankBug::TornSnapshot] {
        assert_found(&format!("{bug:?}"), 100, |random| run(Some(bug), random));
    }
}
