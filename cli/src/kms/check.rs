//! `kms check`
//!
//! Wraps a random key for a random cluster id, and unwraps the key again. Then tries to unwrap the key with a wrong
//! cluster id, a wrong key id and a wrong purpose. The KEK must reject all three attempts.

use std::time::Duration;

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_kek::{Kek, KekError, KekUri, WrappedDataKey};
use elastickv_sys::random::SystemRandom;
use elastickv_types::{ClusterId, KeyId, Purpose};
use tokio::time::Instant;

use super::args::KekCheckArgs;
use super::reports::{KekCheckReport, precise_ms};
use crate::client::Session;
use crate::error::{CliError, Code, Warning};
use crate::report::CommandOutput;
use crate::runner::CommandResult;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(session: &Session, args: &KekCheckArgs) -> CommandResult<KekCheckReport> {
    let uri: KekUri = args.uri.parse()?;
    if let KekUri::Environment(name) = &uri {
        let text = format!("everyone who can inspect the process can read {name}");
        session.warn(Warning::new(Code::KekInEnvironment, text));
    }
    session.progress().say(format!("opening {uri}"));
    let random = SystemRandom::shared();
    let started = Instant::now();
    let kek = Kek::open(&uri, random.clone())?;
    let opened = started.elapsed();
    let mut ids = (0..8).filter_map(|_| KeyId::from_u32(random.u64() as u32));
    let id = ids.next();
    let (Some(id), Some(other_id)) = (id, ids.find(|other| Some(*other) != id)) else {
        let text = "the random number generator returns only zeros";
        return Err(CliError::new(Code::Unexpected, text));
    };
    let key = KeyMaterial::generate(id, Purpose::Storage, |bytes| random.fill(bytes));
    let context = key.context(ClusterId::from_random(random.bytes16()));
    session.progress().say("wrapping and unwrapping a new key");
    let started = Instant::now();
    let wrapped = kek.wrap(context.cluster, &key, deadline()).await?;
    let wrapping = started.elapsed();
    let started = Instant::now();
    kek.unwrap(context, &wrapped.key, key.commitment(), deadline()).await?;
    let unwrapping = started.elapsed();
    session.progress().say("trying to unwrap it in other contexts");
    let others = [
        WrapContext { cluster: ClusterId::from_random(random.bytes16()), ..context },
        WrapContext { key: other_id, ..context },
        WrapContext { purpose: Purpose::Raft, ..context },
    ];
    let context_bound = is_bound(&kek, &key, &wrapped, others).await?;
    let description = kek.describe().await;
    let shown =
        |value: &Result<String, String>| value.clone().unwrap_or_else(|reason| format!("unknown ({reason})"));
    let report = KekCheckReport {
        uri: uri.to_string(),
        kek: wrapped.by,
        identity: description.as_ref().map(|description| shown(&description.identity)),
        key_state: description.as_ref().map(|description| shown(&description.key_state)),
        open_ms: precise_ms(opened),
        wrap_ms: precise_ms(wrapping),
        unwrap_ms: precise_ms(unwrapping),
        context_bound,
    };
    let text = "the KEK unwraps a key even with a wrong cluster id, key id or purpose";
    let problem = (!context_bound).then(|| CliError::new(Code::KekUnusable, text));
    Ok(CommandOutput::read(report).with_problem(problem))
}

fn deadline() -> Instant {
    Instant::now() + CALL_TIMEOUT
}

/// Whether unwrapping fails in each of these contexts. A context is a cluster id, a key id and a purpose.
async fn is_bound(
    kek: &Kek,
    key: &KeyMaterial,
    wrapped: &WrappedDataKey,
    contexts: [WrapContext; 3],
) -> Result<bool, CliError> {
    for context in contexts {
        match kek.unwrap(context, &wrapped.key, key.commitment(), deadline()).await {
            Ok(_) => return Ok(false),
            Err(KekError::Mismatch { .. }) => {}
            // Other errors, such as a timeout, do not show whether the KEK checks the context.
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}
