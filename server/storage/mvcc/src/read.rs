use bytes::Bytes;
use elastickv_types::Timestamp;

use crate::Result;
use crate::row_reader::RowReader;

/// A value with its commit timestamp and expiry time.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, serde::Serialize, serde::Deserialize)]
#[debug("ReadValue({} bytes at {commit_ts})", value.len())]
pub struct ReadValue {
    pub value: Bytes,
    pub commit_ts: Timestamp,
    /// Unix time in milliseconds; zero means never.
    pub expire_at: u64,
}

impl RowReader<'_> {
    pub fn get(&self, user_key: &[u8], at: Timestamp) -> Result<Option<ReadValue>> {
        self.check_retained(at)?;
        let Some((raw_key, value)) = self.look_up(user_key, at)? else { return Ok(None) };
        let commit_ts = self.decode(&raw_key)?.commit_ts;
        let visible_row = self.visible_row(&raw_key, value, at)?;
        Ok(visible_row.map(|row| ReadValue { value: row.body, commit_ts, expire_at: row.expire_at }))
    }
}
