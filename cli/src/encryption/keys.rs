//! `encryption keys …`

use std::time::Duration;

use elastickv_proto::v1;

use super::args::keys::{KeysListArgs, KeysShowArgs};
use super::reports::{KeyBudget, KeyReport, KeyView, KeysReport, key_hex};
use super::{epochs, query_members, status};
use crate::client::{CallPlan, Session, Survey, encryption_rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::leader::leader_target;
use crate::runner::{CommandResult, warn_all};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn list(session: &Session, args: &KeysListArgs) -> CommandResult<KeysReport> {
    let survey = query_members(session).await?;
    let response = table(session, &survey, args.all).await?;
    let keys = response.keys.iter().map(KeyView::from).collect();
    let applied_index = Decimal(response.applied_index);
    let budgets = KeyBudget::all(&survey, &status::of(session, &survey).await);
    warn_all(session, budgets.iter().filter_map(KeyBudget::warning));
    Ok(CommandOutput::read(KeysReport { cluster_name: survey.cluster_name, applied_index, keys, budgets }))
}

pub(crate) async fn show(session: &Session, args: &KeysShowArgs) -> CommandResult<KeyReport> {
    let survey = query_members(session).await?;
    let response = table(session, &survey, true).await?;
    let key = KeyView::from(resolve(&args.key, &response.keys)?);
    let applied_index = Decimal(response.applied_index);
    Ok(CommandOutput::read(KeyReport { cluster_name: survey.cluster_name, applied_index, key }))
}

/// The keys that are not retired, from a member that has applied the log up to `index`. The leader in `survey` may have
/// been replaced, and may lag behind.
pub(crate) async fn table_since(
    session: &Session,
    survey: &Survey,
    index: u64,
) -> Result<Vec<v1::EncryptionKey>, CliError> {
    let mut response = table(session, survey, false).await?;
    while response.applied_index < index {
        let lagging =
            CliError::new(Code::LeaderMoved, format!("the leader has not applied index {index} yet"));
        session.wait_to_retry(lagging, RETRY_INTERVAL).await?;
        response = table(session, &session.survey_with_leader().await?, false).await?;
    }
    Ok(response.keys)
}

/// Returns all keys. If there is a leader, they are read from the leader.
pub(crate) async fn table(
    session: &Session,
    survey: &Survey,
    include_retired: bool,
) -> Result<v1::ListKeysResponse, CliError> {
    let request = v1::ListKeysRequest { include_retired };
    let plan = CallPlan::read(leader_target(survey));
    let response = session.call(plan, &request, encryption_rpc::list_keys).await?.message;
    epochs::of_keys(&response.keys)?;
    Ok(response)
}

/// Finds a key by its id or by a unique prefix of the id. The id is decimal, or hexadecimal with `0x`. An exact match
/// has priority over a prefix match.
pub fn resolve<'a>(typed: &str, keys: &'a [v1::EncryptionKey]) -> Result<&'a v1::EncryptionKey, CliError> {
    let typed = typed.trim().to_ascii_lowercase();
    let format_id = |key: &v1::EncryptionKey| match typed.starts_with("0x") {
        true => key_hex(key.key_id),
        false => key.key_id.to_string(),
    };
    let complete_id = match typed.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => typed.parse().ok(),
    };
    if let Some(key) = keys.iter().find(|key| Some(key.key_id) == complete_id) {
        return Ok(key);
    }
    // An empty prefix would match every key.
    let has_digits = !typed.trim_start_matches("0x").is_empty();
    let has_prefix = |key: &&v1::EncryptionKey| has_digits && format_id(key).starts_with(&typed);
    let found: Vec<&v1::EncryptionKey> = keys.iter().filter(has_prefix).collect();
    match found.as_slice() {
        [key] => Ok(key),
        [] => Err(CliError::new(Code::UnknownKeyId, format!("no DEK has the id {typed:?}"))),
        several => {
            let ids: Vec<String> = several.iter().map(|key| format_id(key)).collect();
            let text = format!("{typed:?} matches {}", ids.join(", "));
            Err(CliError::new(Code::AmbiguousKeyId, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_keys_by_a_unique_decimal_or_hexadecimal_prefix() {
        let key = |key_id| v1::EncryptionKey { key_id, ..Default::default() };
        let keys = [key(305_419_896), key(305), key(286_331_153), key(0x1234_0000)];
        for (inputs, wanted) in [
            (&["305419896", "0x12345678", "0X12345678", "3054", "0x12345"][..], Ok(305_419_896)),
            (&["2"], Ok(286_331_153)),
            (&["305", "0x131"], Ok(305)),
            (&["", "0x", "9", "0xf", "key", "-1", "99999999999"], Err(Code::UnknownKeyId)),
            (&["0x1234", "30"], Err(Code::AmbiguousKeyId)),
        ] {
            for typed in inputs {
                let found = resolve(typed, &keys).map(|key| key.key_id).map_err(|error| error.code());
                assert_eq!(found, wanted, "{typed:?}");
            }
        }
    }
}
