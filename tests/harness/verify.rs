//! Compare the final content of a cluster with the responses that the writers got.
//!
//! Each key has only one writer, so the order of the requests for a key is known. Let L be the last acknowledged write
//! to a key. L overwrites all earlier acknowledged writes. A write with an unknown outcome may take effect at any time,
//! even after L. So the key must have the value of L, or the value of a write with an unknown outcome. If no write was
//! acknowledged, the key may also be absent. A rejected write must not be visible.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use crate::client::KeyValue;
use crate::workload::{RequestOutcome, WriteHistory, WriteOperation, is_workload_key};

const MAX_EXAMPLES: usize = 10;

/// The result of the comparison.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WriteFindings {
    /// Keys that lost their last acknowledged write.
    pub lost: usize,
    /// Keys with the value of a rejected write.
    pub rejected_but_visible: usize,
    /// Keys with a value that was never written to them, or keys that were never written at all.
    pub foreign: usize,
    pub keys: usize,
    /// Keys with the value of a write whose outcome was unknown.
    pub unknown_but_visible: usize,
    examples: Vec<String>,
}

impl WriteFindings {
    pub fn is_clean(&self) -> bool {
        (self.lost, self.rejected_but_visible, self.foreign) == (0, 0, 0)
    }

    fn note(&mut self, key: &[u8], what: &str, operations: &[&WriteOperation]) {
        if self.examples.len() < MAX_EXAMPLES {
            let describe = |write: &&WriteOperation| format!("{:?} {:?}", write.change, write.call.outcome);
            let recent_writes: Vec<_> = operations.iter().rev().take(5).map(describe).collect();
            let key = String::from_utf8_lossy(key);
            self.examples.push(format!("{key}: {what}; newest first: {}", recent_writes.join(", ")));
        }
    }
}

impl fmt::Display for WriteFindings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} keys: {} lost, {} with a rejected write, {} never written \
             ({} writes with an unknown outcome took effect)",
            self.keys, self.lost, self.rejected_but_visible, self.foreign, self.unknown_but_visible
        )?;
        self.examples.iter().try_for_each(|example| write!(f, "\n  {example}"))
    }
}

/// Check every key of the history. Also check every other key in the cluster that has the writers' key prefix.
pub fn verify(history: &WriteHistory, content: &[KeyValue]) -> WriteFindings {
    let content: BTreeMap<&Bytes, &Bytes> = content.iter().map(|(key, value)| (key, value)).collect();
    let mut keys: BTreeMap<&Bytes, Vec<&WriteOperation>> = BTreeMap::new();
    for operation in history.operations() {
        keys.entry(&operation.key).or_default().push(operation);
    }
    let mut findings = WriteFindings { keys: keys.len(), ..WriteFindings::default() };
    for (key, operations) in &keys {
        check_key(key, operations, content.get(key).copied(), history.value_bytes, &mut findings);
    }
    for key in content.keys().filter(|key| is_workload_key(key) && !keys.contains_key(*key)) {
        findings.foreign += 1;
        findings.note(key, "was never written", &[]);
    }
    findings
}

fn check_key(
    key: &[u8],
    operations: &[&WriteOperation],
    found: Option<&Bytes>,
    value_bytes: usize,
    findings: &mut WriteFindings,
) {
    let value_after =
        |operation: &WriteOperation| operation.change.value_after(operation.writer, value_bytes);
    let explains_value = |operation: &&&WriteOperation| value_after(operation).as_ref() == found;
    let last = operations.iter().rfind(|operation| operation.call.outcome == RequestOutcome::Acknowledged);
    let matches_last_acknowledged = last.map_or(found.is_none(), |last| explains_value(&last));
    if matches_last_acknowledged {
        return;
    }
    let mut matching = operations.iter().filter(explains_value);
    if matching.clone().any(|operation| matches!(operation.call.outcome, RequestOutcome::Unknown(_))) {
        findings.unknown_but_visible += 1;
    } else if matching.any(|operation| matches!(operation.call.outcome, RequestOutcome::Refused(_)))
        && found.is_some()
    {
        findings.rejected_but_visible += 1;
        findings.note(key, "has the value of a rejected write", operations);
    } else if last.is_some() {
        findings.lost += 1;
        let what = if found.is_some() { "has an older value" } else { "is absent" };
        findings.note(key, what, operations);
    } else {
        findings.foreign += 1;
        findings.note(key, "has a value that was never written to it", operations);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::workload::WriteKind::{self, Delete, Put};
    use crate::workload::{TimedCall, WriterId};

    const BYTES: usize = 32;
    const KEY: &str = "load/a";
    const ACKNOWLEDGED: RequestOutcome = RequestOutcome::Acknowledged;
    const UNKNOWN: RequestOutcome = RequestOutcome::Unknown(String::new());
    const REFUSED: RequestOutcome = RequestOutcome::Refused(String::new());

    /// Run the verification for `writes`, which all go to `KEY`. `content` lists each stored key with the number of the
    /// put that wrote its value.
    fn check(writes: &[(WriteKind, RequestOutcome)], content: &[(&'static str, u64)]) -> WriteFindings {
        let (writer, now) = (WriterId(0), Instant::now());
        let operations = writes.iter().cloned().map(|(change, outcome)| {
            let call = TimedCall { begun: now, ended: now, outcome };
            WriteOperation { writer, key: KEY.into(), change, call }
        });
        let value = |number| Put(number).value_after(writer, BYTES).expect("a put leaves a value");
        let content: Vec<KeyValue> =
            content.iter().map(|&(key, number)| (key.into(), value(number))).collect();
        verify(&WriteHistory::new(operations.collect(), BYTES), &content)
    }

    #[test]
    fn the_last_acknowledged_write_must_be_visible() {
        let writes = [(Put(1), ACKNOWLEDGED), (Put(2), ACKNOWLEDGED)];
        assert!(check(&writes, &[(KEY, 2)]).is_clean());
        assert_eq!(check(&writes, &[(KEY, 1)]).lost, 1);
        assert_eq!(check(&writes, &[]).lost, 1);
        assert_eq!(check(&writes, &[(KEY, 7)]).lost, 1);
    }

    #[test]
    fn a_deleted_key_must_stay_deleted() {
        let writes = [(Put(1), ACKNOWLEDGED), (Delete(2), ACKNOWLEDGED)];
        assert!(check(&writes, &[]).is_clean());
        assert_eq!(check(&writes, &[(KEY, 1)]).lost, 1);
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_take_effect_late() {
        let writes = [(Put(1), UNKNOWN), (Put(2), ACKNOWLEDGED)];
        let late = check(&writes, &[(KEY, 1)]);
        assert!(late.is_clean());
        assert_eq!(late.unknown_but_visible, 1);
        assert!(check(&writes, &[(KEY, 2)]).is_clean());
        assert_eq!(check(&writes, &[]).lost, 1);
        let deleted = [(Put(1), ACKNOWLEDGED), (Delete(2), UNKNOWN)];
        assert!(check(&deleted, &[]).is_clean());
        assert!(check(&deleted, &[(KEY, 1)]).is_clean());
    }

    #[test]
    fn a_rejected_write_must_not_be_visible() {
        let writes = [(Put(1), REFUSED)];
        assert!(check(&writes, &[]).is_clean());
        assert_eq!(check(&writes, &[(KEY, 1)]).rejected_but_visible, 1);
    }

    #[test]
    fn values_that_were_never_written_are_detected_and_unrelated_keys_are_ignored() {
        let writes = [(Put(1), ACKNOWLEDGED)];
        assert_eq!(check(&writes, &[(KEY, 1), ("load/b", 1)]).foreign, 1);
        assert!(check(&writes, &[(KEY, 1), ("other", 1)]).is_clean());
    }
}
