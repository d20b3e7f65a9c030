//! `encryption status --verify`: counts the rows on all members, grouped by encryption key.

use std::collections::BTreeMap;

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use super::status::EncryptionStatusReport;
use super::{KeyState, key_hex};
use crate::error::{Blocker, CliError, Code, Warning};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, Millis};
use crate::output::{Cell, Grid, Tone};
use crate::report::missing_answers::blockers;

/// The row count of each member, by name, or the reason why the count is missing.
pub type MemberCounts = BTreeMap<String, Result<v1::Count, String>>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Verification {
    /// True if a rewrite has encrypted all rows. Any plaintext row is then an error.
    pub encrypted_before: bool,
    /// The key that the last finished rewrite used; null if no rewrite has finished. No row should use an older key.
    pub encrypted_under: Option<u32>,
    pub members: Vec<VerifiedMember>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VerifiedMember {
    pub member: String,
    pub error: Option<String>,
    pub rows: Decimal,
    pub clear_rows: Decimal,
    pub malformed_rows: Decimal,
    pub keys: Vec<VerifiedKey>,
    /// The files of stores, snapshots and logs; null if the member does not encrypt files.
    pub files: Option<Vec<VerifiedFiles>>,
    pub took_ms: Millis,
    /// Everything that is wrong; empty if there are no problems.
    pub findings: Vec<String>,
    /// True if a rewrite has encrypted all rows of this member. Any plaintext row is then an error.
    #[serde(skip)]
    was_encrypted: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VerifiedKey {
    pub key_id: u32,
    pub key_hex: String,
    pub rows: Decimal,
    /// The key's state in the cluster; null if the cluster does not have this key.
    pub state: Option<KeyState>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct VerifiedFiles {
    /// Null for the files that are not encrypted.
    pub key_id: Option<u32>,
    pub files: Decimal,
}

impl VerifiedFiles {
    fn all_of(counts: &v1::FileCounts) -> Vec<Self> {
        let encrypted = counts.keys.iter().map(|key| (Some(key.key_id), key.files));
        let all = encrypted.chain([(None, counts.plaintext_files)]).filter(|(_, files)| *files > 0);
        all.map(|(key_id, files)| Self { key_id, files: Decimal(files) }).collect()
    }

    fn text(&self) -> String {
        format!("{} {}", self.key_id.map_or("plaintext".to_owned(), |key| key.to_string()), self.files)
    }
}

/// The cluster's keys. The verification compares the row counts with these keys.
struct ExpectedKeys {
    /// The state and the creation index of each key.
    keys: BTreeMap<u32, (KeyState, u64)>,
    /// The key of the last rewrite, if it has finished.
    encrypted_under: Option<u32>,
}

impl ExpectedKeys {
    /// The state of a key. `None` if the cluster does not have it.
    fn state(&self, key: u32) -> Option<KeyState> {
        self.keys.get(&key).map(|(state, _)| *state).filter(|state| *state != KeyState::Retired)
    }

    /// Whether this key is older than the key of the last rewrite. If so, no row should use this key.
    fn should_be_rewritten(&self, key: u32) -> bool {
        let created = |key: u32| self.keys.get(&key).map(|(_, created)| *created);
        let older =
            created(key).zip(self.encrypted_under.and_then(created)).is_some_and(|(key, new)| key < new);
        older && matches!(self.state(key), Some(KeyState::Retiring | KeyState::Closed))
    }
}

impl Verification {
    pub fn of(status: &EncryptionStatusReport, counts: &MemberCounts, encrypted_under: Option<u32>) -> Self {
        let keys = status.keys.iter().map(|standing| &standing.key);
        let keys = keys.map(|key| (key.key_id, (key.state, key.created_index.0)));
        let expected = ExpectedKeys { keys: keys.collect(), encrypted_under };
        let members = counts.iter().map(|(name, count)| member(name, count, &expected));
        Self { encrypted_before: encrypted_under.is_some(), encrypted_under, members: members.collect() }
    }

    pub fn problem(&self) -> Option<CliError> {
        let found = self.members.iter().flat_map(|member| {
            member.findings.iter().map(move |finding| Blocker::new(&member.member, finding))
        });
        let found: Vec<Blocker> = found.collect();
        let texts: Vec<String> =
            found.iter().map(|blocker| format!("{}: {}", blocker.member, blocker.reason)).collect();
        if found.is_empty() {
            return None;
        }
        let error = CliError::new(Code::ClearRowsFound, texts.join("; ")).blocked_by(found);
        // A correct node never writes plaintext rows after a rewrite. So a member with such rows is faulty. Another
        // rewrite would not help.
        let affected = self.members.iter().find(|row| row.was_encrypted && row.clear_rows.0 > 0);
        Some(match affected.map(|row| &row.member) {
            Some(name) => {
                let hint = format!("keep a copy of {name}'s files, then: {{cli}} cluster remove {name}");
                error.hint(hint).caused_by(Code::PlaintextRow)
            }
            None => error,
        })
    }

    /// The error if some members did not count their rows.
    pub fn silence(&self) -> Option<CliError> {
        let silent = blockers(self.members.iter().map(|member| (&member.member, &member.error)));
        let names: Vec<&str> = silent.iter().map(|blocker| blocker.member.as_str()).collect();
        let text = format!("{} members did not count their values: {}", names.len(), names.join(", "));
        (!silent.is_empty()).then(|| CliError::new(Code::Partial, text).blocked_by(silent))
    }

    pub fn warnings(&self) -> Vec<Warning> {
        let clear = self.members.iter().filter(|row| row.clear_rows.0 > 0 && !row.was_encrypted);
        let warning = |VerifiedMember { member, clear_rows, .. }: &VerifiedMember| {
            let text = format!("{member} has {clear_rows} plaintext values; a rewrite encrypts them");
            Warning::new(Code::NotAllEncrypted, text)
        };
        clear.map(warning).collect()
    }

    pub fn grid(&self) -> Grid<&VerifiedMember> {
        let tone = |row: &VerifiedMember| if row.findings.is_empty() { Tone::Plain } else { Tone::Bad };
        Grid::of(&self.members)
            .left("COUNTED", Always, |row| &row.member)
            .right("ROWS", Always, |row| row.rows)
            .right("PLAINTEXT", Always, |row| Cell::new(tone(row), row.clear_rows))
            .left("BY KEY", Always, |row| {
                let keys = row.keys.iter().map(|key| format!("{} {}", key.key_id, key.rows));
                let keys = || keys.collect::<Vec<_>>().join(", ");
                Cell::new(tone(row), row.error.clone().unwrap_or_else(keys))
            })
            .may_be_cut(24)
            .left("FILES BY KEY", IfRoom(1), |row| {
                let text =
                    |files: &Vec<_>| files.iter().map(VerifiedFiles::text).collect::<Vec<_>>().join(", ");
                Cell::maybe(row.files.as_ref().map(text))
            })
            .right("TOOK", IfRoom(2), |row| row.took_ms)
    }
}

fn member(name: &str, count: &Result<v1::Count, String>, expected: &ExpectedKeys) -> VerifiedMember {
    let error = count.as_ref().err().cloned();
    let count = count.clone().unwrap_or_default();
    let key = |key: &v1::KeyCount| VerifiedKey {
        key_id: key.key_id,
        key_hex: key_hex(key.key_id),
        rows: Decimal(key.rows),
        state: expected.state(key.key_id),
    };
    let keys: Vec<VerifiedKey> = count.keys.iter().map(key).collect();
    let mut findings = Vec::new();
    // Even if the last rewrite did not finish, an earlier rewrite may have encrypted all rows (`encrypted_only`).
    let was_encrypted = expected.encrypted_under.is_some() || count.encrypted_only;
    if count.clear_rows > 0 && was_encrypted {
        findings.push(format!("{} plaintext values after a rewrite", count.clear_rows));
    }
    for VerifiedKey { rows, key_id, .. } in keys.iter().filter(|key| key.state.is_none()) {
        findings.push(format!("{rows} values under DEK {key_id}, which the cluster does not have"));
    }
    let outdated = keys.iter().filter(|key| expected.should_be_rewritten(key.key_id));
    for VerifiedKey { rows, key_id, .. } in outdated {
        findings.push(format!("{rows} values under DEK {key_id}, which a rewrite should have replaced"));
    }
    if count.malformed_rows > 0 {
        findings.push(format!("{} malformed values", count.malformed_rows));
    }
    VerifiedMember {
        member: name.to_owned(),
        error,
        rows: Decimal(count.rows),
        clear_rows: Decimal(count.clear_rows),
        malformed_rows: Decimal(count.malformed_rows),
        keys,
        files: count.files.as_ref().map(VerifiedFiles::all_of),
        took_ms: Millis(count.took_ms),
        findings,
        was_encrypted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_plaintext_rows_and_rows_with_unexpected_keys() {
        let held = |id: u32, state: KeyState| (id, (state, u64::from(id)));
        let keys = [
            held(5, KeyState::Retiring),
            held(6, KeyState::Closed),
            held(7, KeyState::Active),
            held(8, KeyState::Retired),
        ];
        let expected = |encrypted_under| ExpectedKeys { keys: keys.into(), encrypted_under };
        let count = |clear_rows, keys: &[(u32, u64)], malformed_rows| {
            let keys = keys.iter().map(|(key_id, rows)| v1::KeyCount { key_id: *key_id, rows: *rows });
            Ok(v1::Count { clear_rows, keys: keys.collect(), malformed_rows, ..v1::Count::default() })
        };
        let found = |count, under| member("n1", &count, &expected(under)).findings.len();
        let (no, yes) = (None, Some(7));
        assert_eq!(found(count(0, &[(7, 100)], 0), yes), 0);
        assert_eq!((found(count(3, &[], 0), no), found(count(3, &[], 0), yes)), (0, 1));
        assert_eq!(found(count(0, &[(8, 1), (9, 1)], 2), yes), 3);
        let replaced = || count(0, &[(5, 1), (6, 1), (7, 1)], 0);
        assert_eq!((found(replaced(), no), found(replaced(), yes)), (0, 2));
        assert_eq!(found(replaced(), Some(6)), 1, "a rotation came after the rewrite");
        let after_another = Ok(v1::Count { clear_rows: 3, encrypted_only: true, ..v1::Count::default() });
        assert_eq!(found(after_another, no), 1, "a later rewrite was cancelled");
        let members = vec![member("n1", &count(3, &[], 0), &expected(yes))];
        let verification = Verification { encrypted_before: true, encrypted_under: yes, members };
        let problem = verification.problem().unwrap();
        assert_eq!((problem.exit().code(), problem.code_to_explain()), (9, Code::PlaintextRow));
        let members = vec![member("n1", &count(3, &[], 0), &expected(no))];
        let verification = Verification { encrypted_before: false, encrypted_under: no, members };
        let codes: Vec<Code> = verification.warnings().iter().map(|warning| warning.code).collect();
        assert_eq!((verification.problem(), codes), (None, vec![Code::NotAllEncrypted]));
    }
}
