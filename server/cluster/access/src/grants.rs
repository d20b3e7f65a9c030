//! What a user may do with data (ADR 80). [`Permissions`] decides this for all protocols.
//!
//! A grant is written `ACTIONS=RESOURCE`, such as `read,manage=table:shop-*`.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use elastickv_sys::safety_rules::SafetyRule;
use serde::{Deserialize, Serialize};

use crate::privilege::Action;
use crate::refusal::AccessRefusal;

pub(crate) const REDIS_DATABASES: u8 = 16;
const MAX_NAME_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResourceKind {
    Everything,
    /// The keys of gRPC clients.
    Kv,
    /// The keys of one Redis database, or of all.
    Redis(Option<u8>),
    Channel,
    Table,
    /// The functions and scripts that all Redis clients share.
    Functions,
    Queue,
    /// The name of an object is `BUCKET/KEY`.
    Bucket,
    /// Running Lua code. Read-only scripts need `read`, and all others need `write`.
    Scripts,
}

/// One name, or all names with a prefix.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("Resource({kind:?})")]
pub struct Resource<'a> {
    pub(crate) kind: ResourceKind,
    pub(crate) name: &'a [u8],
    pub(crate) is_prefix: bool,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Grant({kind:?})")]
pub struct Grant {
    /// One bit for each action.
    actions: u8,
    kind: ResourceKind,
    name: String,
    is_prefix: bool,
}

/// The grants of a client. They are sent along with its requests, so a leader need not know the user.
///
/// The default allows nothing. Code that acts for the server itself must name [`UNRESTRICTED`].
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Permissions(Allowed);

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
enum Allowed {
    #[default]
    Nothing,
    Granted(Arc<UserGrants>),
    Everything,
}

#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
struct UserGrants {
    user: String,
    grants: Vec<Grant>,
}

/// The permissions of the server itself, and of callers that have roles instead of grants.
pub static UNRESTRICTED: Permissions = Permissions(Allowed::Everything);
pub(crate) static NO_PERMISSIONS: Permissions = Permissions(Allowed::Nothing);

impl ResourceKind {
    fn contains(self, other: Self) -> bool {
        self == other || matches!((self, other), (Self::Everything, _) | (Self::Redis(None), Self::Redis(_)))
    }
}

impl<'a> Resource<'a> {
    pub const fn named(kind: ResourceKind, name: &'a [u8]) -> Self {
        Self { kind, name, is_prefix: false }
    }

    pub const fn with_prefix(kind: ResourceKind, name: &'a [u8]) -> Self {
        Self { kind, name, is_prefix: true }
    }

    pub const fn all(kind: ResourceKind) -> Self {
        Self::with_prefix(kind, &[])
    }

    pub fn parse(text: &'a str) -> Result<Self, String> {
        let unknown = || {
            format!(
                "{text:?} is not a resource; use kv:NAME, redis:NAME, redis/DATABASE:NAME, channel:NAME, \
                 table:NAME, queue:NAME, bucket:NAME, bucket:NAME/KEY, scripts, functions or *"
            )
        };
        let (kind, pattern) = match (text, text.split_once(':')) {
            ("*", _) => return Ok(Self::all(ResourceKind::Everything)),
            ("scripts", _) => return Ok(Self::all(ResourceKind::Scripts)),
            ("functions", _) => return Ok(Self::all(ResourceKind::Functions)),
            (_, parts) => parts.ok_or_else(unknown)?,
        };
        let kind = match kind {
            "kv" => ResourceKind::Kv,
            "redis" => ResourceKind::Redis(None),
            "channel" => ResourceKind::Channel,
            "table" => ResourceKind::Table,
            "queue" => ResourceKind::Queue,
            "bucket" => ResourceKind::Bucket,
            _ => {
                let database = kind.strip_prefix("redis/").ok_or_else(unknown)?.parse().ok();
                let database = database.filter(|number| *number < REDIS_DATABASES);
                let invalid = || format!("{text:?} names no Redis database; use a number from 0 to 15");
                ResourceKind::Redis(Some(database.ok_or_else(invalid)?))
            }
        };
        let name = pattern.trim_suffix('*');
        let is_special = |letter: char| matches!(letter, '*' | '?') || letter.is_control();
        if pattern.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(is_special) {
            return Err(format!(
                "{text:?} has an invalid name; use up to {MAX_NAME_BYTES} bytes, and no wildcard except a final *"
            ));
        }
        Ok(Self { kind, name: name.as_bytes(), is_prefix: name != pattern })
    }

    fn contains(self, other: Resource<'_>) -> bool {
        let contains_name = if self.is_prefix {
            other.name.starts_with(self.name)
        } else {
            (!other.is_prefix && other.name == self.name) || other.bucket() == Some(self.name)
        };
        contains_name && self.kind.contains(other.kind)
    }

    /// The bucket of an object, or of the objects with a prefix.
    fn bucket(self) -> Option<&'a [u8]> {
        let slash = self.name.iter().position(|byte| *byte == b'/')?;
        self.name.get(..slash).filter(|_| self.kind == ResourceKind::Bucket)
    }

    /// Whether this resource contains the gRPC keys `start..end`. An empty end means no limit.
    fn contains_range(self, start: &[u8], end: &[u8]) -> bool {
        let contains_end = match self.name.split_last() {
            // A name is text, so its last byte is never ff.
            Some((last, first)) if self.is_prefix => {
                end.starts_with(self.name) || end.split_last() == Some((&last.saturating_add(1), first))
            }
            Some(_) => end.split_last() == Some((&0, self.name)),
            None => true,
        };
        contains_end && self.contains(Resource::named(ResourceKind::Kv, start))
    }

    /// A text for errors. It omits the name, because names are user data.
    fn description(self) -> &'static str {
        match (self.kind, self.is_prefix) {
            (ResourceKind::Everything, _) => "all data",
            (ResourceKind::Kv, false) => "this key",
            (ResourceKind::Kv, true) => "all gRPC keys",
            (ResourceKind::Redis(_), false) => "this key",
            (ResourceKind::Redis(Some(_)), true) => "the whole database",
            (ResourceKind::Redis(None), true) => "all Redis databases",
            (ResourceKind::Channel, _) => "this channel",
            (ResourceKind::Table, _) => "this table",
            (ResourceKind::Queue, _) => "this queue",
            (ResourceKind::Bucket, _) if self.bucket().is_none() => "this bucket",
            (ResourceKind::Bucket, false) => "this object",
            (ResourceKind::Bucket, true) => "all objects with this prefix",
            (ResourceKind::Functions, _) => "functions",
            (ResourceKind::Scripts, _) => "scripts",
        }
    }
}

impl Grant {
    pub fn kind(&self) -> ResourceKind {
        self.kind
    }

    fn resource(&self) -> Resource<'_> {
        Resource { kind: self.kind, name: self.name.as_bytes(), is_prefix: self.is_prefix }
    }

    fn actions(&self) -> impl Iterator<Item = Action> {
        Action::ALL.into_iter().filter(|action| self.actions & action.bit() != 0)
    }

    fn includes(&self, action: Action) -> bool {
        let included_in =
            if matches!(action, Action::Read | Action::Append) { Action::Write.bit() } else { 0 };
        self.actions & (action.bit() | included_in) != 0
    }

    pub fn allows(&self, action: Action, resource: Resource<'_>) -> bool {
        self.includes(action) && self.resource().contains(resource)
    }

    /// The narrower of the two resources, if one contains the other.
    pub(crate) fn common_part<'a>(&'a self, other: Resource<'a>) -> Option<Resource<'a>> {
        let own = self.resource();
        let (wide, narrow) = if own.kind.contains(other.kind) { (own, other) } else { (other, own) };
        let kind = Some(narrow.kind).filter(|kind| wide.kind.contains(*kind))?;
        let [own, other] = [own, other].map(|resource| Resource { kind, ..resource });
        if own.contains(other) { Some(other) } else { other.contains(own).then_some(own) }
    }

    /// Whether this grant allows one of the actions of another grant, on the whole resource of that grant.
    pub(crate) fn overrides(&self, other: &Self) -> bool {
        other.actions().any(|action| self.allows(action, other.resource()))
    }

    /// Whether a list allows all that this grant allows.
    pub fn is_included_in(&self, grants: &[Self]) -> bool {
        self.actions().all(|action| grants.iter().any(|grant| grant.allows(action, self.resource())))
    }

    fn has_resource_of(&self, other: &Self) -> bool {
        (self.kind, &self.name, self.is_prefix) == (other.kind, &other.name, other.is_prefix)
    }

    /// The list keeps one grant for each resource.
    pub fn add_to(&self, grants: &mut Vec<Self>) {
        match grants.iter_mut().find(|grant| grant.has_resource_of(self)) {
            Some(grant) => grant.actions |= self.actions,
            None => grants.push(self.clone()),
        }
    }

    /// Also removes the actions from the grants for parts of the resource.
    pub fn remove_from(&self, grants: &mut Vec<Self>) {
        for grant in grants.iter_mut().filter(|grant| self.resource().contains(grant.resource())) {
            grant.actions &= !self.actions;
            if self.includes(Action::Append) {
                grant.actions &= !Action::Append.bit();
            }
        }
        grants.retain(|grant| grant.actions != 0);
    }

    /// Whether a list still allows one of the actions of this grant on a part of its resource.
    pub fn remains_in<'a>(&self, grants: &'a [Self]) -> Option<&'a Self> {
        let is_part = |grant: &Self| self.resource().contains(grant.resource());
        grants.iter().find(|grant| {
            grant.overrides(self) || (is_part(grant) && self.actions().any(|action| grant.includes(action)))
        })
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (names, resource) = text.split_once('=').ok_or_else(|| {
            format!(
                "{text:?} is neither a role (monitor, operate, admin) nor a grant such as write=redis:shop:*"
            )
        })?;
        let mut actions = Vec::new();
        for name in names.split(',') {
            match name {
                "all" => actions.extend(Action::FULL_ACCESS),
                _ => actions.push(name.parse()?),
            }
        }
        let Resource { kind, name, is_prefix } = Resource::parse(resource)?;
        if actions.contains(&Action::Append) && !matches!(kind, ResourceKind::Queue | ResourceKind::Bucket) {
            return Err(format!("{text:?} is invalid: the action append exists only for queues and buckets"));
        }
        if actions.contains(&Action::Bypass) && kind != ResourceKind::Bucket {
            return Err(format!("{text:?} is invalid: the action bypass exists only for buckets"));
        }
        let actions = actions.into_iter().fold(0, |bits, action| bits | action.bit());
        Ok(Self { actions, kind, name: String::from_utf8_lossy(name).into_owned(), is_prefix })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if Action::FULL_ACCESS.iter().all(|action| self.actions & action.bit() != 0) {
            f.write_str(if self.includes(Action::Bypass) { "all,bypass=" } else { "all=" })?;
        } else {
            write!(f, "{}=", Vec::from_iter(self.actions().map(|action| action.to_string())).join(","))?;
        }
        match self.kind {
            ResourceKind::Everything => return f.write_str("*"),
            ResourceKind::Functions => return f.write_str("functions"),
            ResourceKind::Scripts => return f.write_str("scripts"),
            ResourceKind::Kv => f.write_str("kv"),
            ResourceKind::Redis(None) => f.write_str("redis"),
            ResourceKind::Redis(Some(database)) => write!(f, "redis/{database}"),
            ResourceKind::Channel => f.write_str("channel"),
            ResourceKind::Table => f.write_str("table"),
            ResourceKind::Queue => f.write_str("queue"),
            ResourceKind::Bucket => f.write_str("bucket"),
        }?;
        write!(f, ":{}{}", self.name, if self.is_prefix { "*" } else { "" })
    }
}

impl Permissions {
    pub(crate) fn of_user(user: String, grants: Vec<Grant>) -> Self {
        Self(Allowed::Granted(Arc::new(UserGrants { user, grants })))
    }

    /// The user that has these grants. `None` for all other callers.
    pub fn user(&self) -> Option<&str> {
        match &self.0 {
            Allowed::Granted(granted) => Some(&granted.user),
            Allowed::Nothing | Allowed::Everything => None,
        }
    }

    fn has_grant(&self, matches: impl Fn(&Grant) -> bool) -> bool {
        match &self.0 {
            Allowed::Nothing => false,
            Allowed::Granted(granted) => {
                granted.grants.iter().any(matches) || SafetyRule::Grants.is_disabled()
            }
            Allowed::Everything => true,
        }
    }

    pub fn allows(&self, action: Action, resource: Resource<'_>) -> bool {
        self.has_grant(|grant| grant.allows(action, resource))
    }

    /// A listing shows a resource if the user may do anything with it, or with a part of it.
    pub fn shows(&self, resource: Resource<'_>) -> bool {
        self.has_grant(|grant| grant.resource().contains(resource) || resource.contains(grant.resource()))
    }

    pub(crate) fn may_read_part_of(&self, resource: Resource<'_>) -> bool {
        self.has_grant(|grant| grant.includes(Action::Read) && grant.common_part(resource).is_some())
    }

    pub(crate) fn allows_anything(&self) -> bool {
        self.has_grant(|_| true)
    }

    pub(crate) fn allows_changes(&self) -> bool {
        self.has_grant(|grant| grant.actions != Action::Read.bit())
    }

    /// Whether everything that was allowed earlier is still allowed. Otherwise, running streams and waits must end.
    pub fn includes(&self, earlier: &Self) -> bool {
        match &earlier.0 {
            _ if self == earlier => true,
            Allowed::Nothing => true,
            Allowed::Granted(earlier) => earlier
                .grants
                .iter()
                .all(|grant| grant.actions().all(|action| self.allows(action, grant.resource()))),
            Allowed::Everything => false,
        }
    }

    pub fn check(&self, action: Action, resource: Resource<'_>) -> Result<(), AccessRefusal> {
        if self.allows(action, resource) { Ok(()) } else { Err(self.refusal(action, resource.description())) }
    }

    /// One grant must contain all gRPC keys of `start..end`.
    pub fn check_range(&self, action: Action, start: &[u8], end: &[u8]) -> Result<(), AccessRefusal> {
        if self.has_grant(|grant| grant.includes(action) && grant.resource().contains_range(start, end)) {
            return Ok(());
        }
        Err(self.refusal(action, "all keys of this range"))
    }

    pub(crate) fn refusal(&self, action: Action, what: &str) -> AccessRefusal {
        AccessRefusal::NotGranted {
            user: self.user().unwrap_or("(unidentified)").to_owned(),
            action,
            what: what.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grants(texts: &str) -> Vec<Grant> {
        texts.split_whitespace().map(|text| text.parse().unwrap()).collect()
    }

    fn user(texts: &str) -> Permissions {
        Permissions::of_user("shop".to_owned(), grants(texts))
    }

    #[test]
    fn bypass_is_no_part_of_all() {
        let object = Resource::named(ResourceKind::Bucket, b"vault/a");
        assert!(!user("all=*").allows(Action::Bypass, object));
        assert!(user("all,bypass=bucket:vault").allows(Action::Bypass, object));
        assert_eq!(
            "bypass,all=bucket:vault".parse::<Grant>().unwrap().to_string(),
            "all,bypass=bucket:vault"
        );
        assert!("bypass=queue:jobs".parse::<Grant>().is_err());
    }

    #[test]
    fn the_default_allows_nothing() {
        let nothing = Permissions::default();
        let key = Resource::named(ResourceKind::Kv, b"a");
        for action in Action::ALL {
            assert!(nothing.check(action, key).is_err());
            assert!(nothing.check_range(action, b"a", b"b").is_err());
            assert!(UNRESTRICTED.allows(action, key));
        }
        assert!(!nothing.shows(key));
        assert!(!nothing.includes(&UNRESTRICTED));
        assert!(!nothing.includes(&user("read=kv:a")));
    }

    #[test]
    fn a_bucket_contains_its_objects_but_no_other_bucket() {
        let user = user("read=bucket:shop read=bucket:logs/web/* read=bucket:keys/a");
        let may_read =
            |name: &str| user.allows(Action::Read, Resource::parse(&format!("bucket:{name}")).unwrap());
        assert!(
            ["shop", "shop/a/b", "shop/*", "logs/web/a", "logs/web/a*", "keys/a"].into_iter().all(may_read)
        );
        assert!(
            !["shop2/a", "shop*", "logs", "logs/*", "logs/web", "keys/a/b", "keys/a*"]
                .into_iter()
                .any(may_read)
        );
        let shows = |name: &[u8]| user.shows(Resource::named(ResourceKind::Bucket, name));
        assert!(shows(b"logs") && !shows(b"log"));
    }

    #[test]
    fn grants_are_printed_as_they_are_parsed() {
        for text in
            ["all=*", "read=kv:*", "write,drop=redis/3:a:b=c*", "manage=functions", "read=table:orders"]
        {
            assert_eq!(text.parse::<Grant>().unwrap().to_string(), text);
        }
        for text in
            ["read", "own=*", "=*", "read=kv:", "read=kv:a*b", "read=kv:a?", "read=redis/16:*", "read=s3:*"]
        {
            assert!(text.parse::<Grant>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_grant_allows_only_its_actions_on_its_resource() {
        let shop = user("write=redis/1:shop:* manage=table:orders drop=redis:tmp*");
        for (action, resource, expected) in [
            (Action::Read, "redis/1:shop:", true),
            (Action::Write, "redis/1:shop:cart*", true),
            (Action::Drop, "redis/1:shop:cart", false),
            (Action::Read, "redis/1:shop", false),
            (Action::Read, "redis/0:shop:cart", false),
            (Action::Read, "redis:shop:cart", false),
            (Action::Read, "kv:shop:cart", false),
            (Action::Manage, "table:orders", true),
            (Action::Manage, "table:orders*", false),
            (Action::Manage, "table:orders2", false),
            (Action::Read, "table:orders", false),
            (Action::Drop, "redis/7:tmp", true),
        ] {
            assert_eq!(
                shop.allows(action, Resource::parse(resource).unwrap()),
                expected,
                "{action} {resource}"
            );
        }
    }

    #[test]
    fn a_range_must_lie_inside_one_grant() {
        let shop = user("read=kv:shop/* read=kv:one");
        for (start, end, expected) in [
            ("shop/", "shop0", true),
            ("shop/a", "shop/b", true),
            ("one", "one\0", true),
            ("shop/", "", false),
            ("shop/", "shop0\0", false),
            ("shop", "shop0", false),
            ("one", "onf", false),
            ("", "", false),
        ] {
            let found = shop.check_range(Action::Read, start.as_bytes(), end.as_bytes());
            assert_eq!(found.is_ok(), expected, "{start:?}..{end:?}");
        }
        assert!(user("read=*").check_range(Action::Read, b"", b"").is_ok());
        assert!(user("read=redis:*").check_range(Action::Read, b"", b"").is_err());
    }

    #[test]
    fn a_revocation_covers_narrower_grants_and_notices_wider_ones() {
        let revoke = |held: &str, revoked: &str| {
            let mut held = grants(held);
            let revoked = revoked.parse::<Grant>().unwrap();
            revoked.remove_from(&mut held);
            let remaining = revoked.remains_in(&held).map(Grant::to_string);
            (held, remaining)
        };
        assert_eq!(revoke("write=kv:a* read=kv:ab read=kv:b", "all=kv:a*"), (grants("read=kv:b"), None));
        assert_eq!(revoke("read=kv:*", "read=kv:a").1.as_deref(), Some("read=kv:*"));
        assert_eq!(revoke("write=kv:ab", "read=kv:a*").1.as_deref(), Some("write=kv:ab"));
        assert!(
            user("write=*").includes(&user("read=kv:a")) && !user("read=*").includes(&user("write=kv:a"))
        );
        assert!(UNRESTRICTED.includes(&user("all=*")) && !user("all=*").includes(&UNRESTRICTED));
    }
}
