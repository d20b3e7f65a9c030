//! The resources that Redis commands need. The storage checks each key when a command reads or writes it.

use elastickv_access::{AccessRefusal, Action, Permissions, Resource, ResourceKind};

pub fn key(database: u8, name: &[u8]) -> Resource<'_> {
    Resource::named(ResourceKind::Redis(Some(database)), name)
}

pub fn channel(name: &[u8]) -> Resource<'_> {
    Resource::named(ResourceKind::Channel, name)
}

/// `None` means all databases.
pub fn check_flush(permissions: &Permissions, database: Option<u8>) -> Result<(), AccessRefusal> {
    let keys = Resource::all(ResourceKind::Redis(database));
    permissions.check(Action::Drop, keys).and(permissions.check(Action::Write, keys))
}

/// The database and the rest of the name, if this is the channel of a keyspace notification.
fn split_notification<'a>(name: &'a [u8], prefix: &[u8]) -> Option<(u8, &'a [u8])> {
    let name = name.strip_prefix(prefix)?;
    let (database, rest) = name.split_at(name.iter().position(|byte| *byte == b'_')?);
    Some((str::from_utf8(database).ok()?.parse().ok()?, rest.strip_prefix(b"__:")?))
}

/// What a client must be allowed to read to get a message. For a keyspace notification, this is the key.
pub fn of_message<'a>(name: &'a [u8], payload: &'a [u8]) -> Resource<'a> {
    match (split_notification(name, b"__keyspace@"), split_notification(name, b"__keyevent@")) {
        (Some((database, name)), _) => key(database, name),
        (_, Some((database, _))) => key(database, payload),
        _ => channel(name),
    }
}

/// Any client may subscribe to the events of a kind, because each message is checked too.
pub fn check_subscription(permissions: &Permissions, name: &[u8]) -> Result<(), AccessRefusal> {
    if split_notification(name, b"__keyevent@").is_some() {
        return Ok(());
    }
    permissions.check(Action::Read, of_message(name, &[]))
}

/// Lua cannot be interrupted inside of one instruction, so a script can stop the Redis clients of all users.
pub fn check_scripts(permissions: &Permissions, action: Action) -> Result<(), AccessRefusal> {
    permissions.check(action, Resource::all(ResourceKind::Scripts)).map_err(|_| AccessRefusal::NotGranted {
        user: permissions.user().unwrap_or_default().to_owned(),
        action,
        what: format!("with scripts; it needs the grant {action}=scripts"),
    })
}
