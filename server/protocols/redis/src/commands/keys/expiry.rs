//! The expiry times of keys.

use crate::args::Args;
use crate::commands::time_format::{TimeFormat, invalid_expire_time};
use crate::context::Context;
use crate::error::{CommandError, Result, quote};
use crate::reply::Reply;

/// The options `NX`, `XX`, `GT` and `LT`.
#[derive(Default)]
struct ExpiryConditions {
    if_persistent: bool,
    if_expiring: bool,
    if_later: bool,
    if_earlier: bool,
}

impl ExpiryConditions {
    fn parse(args: &mut Args<'_>) -> Result<Self> {
        let mut conditions = Self::default();
        for option in args.rest() {
            match option.to_ascii_lowercase().as_slice() {
                b"nx" => conditions.if_persistent = true,
                b"xx" => conditions.if_expiring = true,
                b"gt" => conditions.if_later = true,
                b"lt" => conditions.if_earlier = true,
                _ => return Err(CommandError::new(format!("ERR Unsupported option {}", quote(option)))),
            }
        }
        let Self { if_persistent, if_expiring, if_later, if_earlier } = conditions;
        if if_persistent && (if_expiring || if_later || if_earlier) {
            Err(CommandError::fixed("ERR NX and XX, GT or LT options at the same time are not compatible"))
        } else if if_later && if_earlier {
            Err(CommandError::fixed("ERR GT and LT options at the same time are not compatible"))
        } else {
            Ok(conditions)
        }
    }

    /// A key without an expiry time counts as expiring later than any time.
    fn allow(&self, current: Option<u64>, new: u64) -> bool {
        let Some(current) = current else { return !self.if_expiring && !self.if_later };
        !self.if_persistent && (!self.if_later || new > current) && (!self.if_earlier || new < current)
    }
}

pub fn expire(context: &Context<'_>, args: &mut Args<'_>, format: TimeFormat) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let time = args.integer()?;
    let conditions = ExpiryConditions::parse(args)?;
    let expire_at = format.to_unix_ms(time, context).ok_or_else(|| invalid_expire_time(args.name))?;
    let expire_at = u64::try_from(expire_at).unwrap_or(0);
    let is_allowed = db.info(key)?.is_some_and(|info| conditions.allow(info.expire_at, expire_at));
    if is_allowed {
        db.set_expiry(key, Some(expire_at))?;
    }
    Ok(is_allowed.into())
}

pub fn persist(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let is_expiring = context.db().info(key)?.is_some_and(|info| info.expire_at.is_some());
    if is_expiring {
        context.db().set_expiry(key, None)?;
    }
    Ok(is_expiring.into())
}

pub fn ttl(context: &Context<'_>, args: &mut Args<'_>, format: TimeFormat) -> Result<Reply> {
    Ok(match context.db().info(args.bytes()?)?.map(|info| info.expire_at) {
        None => Reply::Integer(-2),
        Some(None) => Reply::Integer(-1),
        Some(Some(expire_at)) => format.express(expire_at, context).into(),
    })
}
