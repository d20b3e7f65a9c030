//! What a restore must know about the rows of Redis.

use bytes::Bytes;
use elastickv_store::restore::Rename;
use elastickv_types::key_spaces::tag_of;

pub use super::layout::referenced_row;
use super::layout::{CollectionId, OWNER_TAG, ROOT_TAG, RootValue, split_name};

/// Whether a row is a Redis key.
pub fn is_entry(key: &[u8]) -> bool {
    tag_of(key) == Some(ROOT_TAG)
}

/// The value of a row in another database. `None` if it stays the same.
pub fn renamed_value(renames: &[Rename], key: &[u8], value: &Bytes) -> Option<Bytes> {
    let referenced = Rename::key(renames, &referenced_row(key, value)?)?;
    if tag_of(key) == Some(OWNER_TAG) {
        return Some(referenced);
    }
    let RootValue::Collection(mut root) = RootValue::parse(value.clone()).ok()? else { return None };
    root.id = CollectionId::of_owner_key(&referenced);
    Some(root.encode(&split_name(value.clone()).ok()?.0))
}
