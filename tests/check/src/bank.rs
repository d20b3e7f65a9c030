//! The bank test: transfers between accounts must not change the total balance.
//!
//! Each transfer is one transaction that changes two accounts. So every snapshot of all accounts must have the same
//! total. A different total means that the snapshot contains only half of a transfer, or that an update was lost.
//! Transfers with an unknown outcome need no special handling, because they do not change the total either.

use std::collections::BTreeSet;

use crate::{Anomaly, ClientCall, Findings};

/// The expected contents of every snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bank {
    /// Number of accounts. Their ids start at zero.
    pub accounts: u64,
    pub total: i64,
}

/// A snapshot of all accounts with their balances.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    pub call: ClientCall,
    pub balances: Vec<(u64, i64)>,
}

impl Bank {
    pub fn check(&self, snapshots: &[Snapshot]) -> Findings {
        let mut findings = Findings::default();
        for snapshot in snapshots {
            let accounts: BTreeSet<_> = snapshot.balances.iter().map(|(account, _)| *account).collect();
            if snapshot.balances.len() != accounts.len() || !accounts.iter().copied().eq(0..self.accounts) {
                findings.note(Anomaly::WrongAccounts, || {
                    let missing: Vec<_> =
                        (0..self.accounts).filter(|account| !accounts.contains(account)).collect();
                    let shown = snapshot.balances.len();
                    format!("{}: {shown} of {} accounts, without {missing:?}", snapshot.call, self.accounts)
                });
            }
            let total: i64 = snapshot.balances.iter().map(|(_, balance)| balance).sum();
            if total != self.total {
                findings.note(Anomaly::WrongTotal, || {
                    format!("{}: {total} instead of {} in {:?}", snapshot.call, self.total, snapshot.balances)
                });
            }
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_totals_and_accounts_are_found() {
        for (case, balances, wrong_total, wrong_accounts) in [
            ("initial balances", vec![(0, 10), (1, 10), (2, 10)], 0, 0),
            ("after transfers", vec![(2, 31), (0, -1), (1, 0)], 0, 0),
            ("partial transfer", vec![(0, 5), (1, 10), (2, 10)], 1, 0),
            ("repeated account", vec![(0, 15), (1, 15), (1, 0)], 0, 1),
            ("unknown account", vec![(0, 15), (1, 15), (3, 0)], 0, 1),
            ("missing account", vec![(0, 15), (1, 15)], 0, 1),
        ] {
            let snapshot = Snapshot { call: ClientCall::committed(0, 0, 1), balances };
            let found = Bank { accounts: 3, total: 30 }.check(&[snapshot]);
            assert_eq!(found.count(Anomaly::WrongTotal), wrong_total, "{case}: {found}");
            assert_eq!(found.count(Anomaly::WrongAccounts), wrong_accounts, "{case}: {found}");
        }
    }
}
