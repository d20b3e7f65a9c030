//! Each replicated setting has a key in the file.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use elastickv_admin::settings_file::SettingsFile;

use crate::sharing::settings::{members_of, read};

/// A stored type, its settings as `FIELD=KEY`, and its other fields: states, secrets, and types of this list.
const STORED: [(&str, &str, &str); 15] = [
    (
        "access: User",
        "name=users roles=roles grants=grants accepts_certificate=certificate",
        "id limits created_ms secrets old_secrets are_scripts_suspended replaced_secrets",
    ),
    ("access: UserLimits", "connections=connections requests_per_second=rate", ""),
    ("access: UserSecrets", "token_hash=token access_key=access-key expires_ms=valid-for", "created_ms"),
    ("access: Issuer", "name=issuers mappings=mappings", "id settings keys session_secret"),
    ("access: IssuerSettings", "url=url ca=ca max_session_seconds=max-session", ""),
    ("access: Mapping", "target=user", "id pattern"),
    ("access: TokenPattern", "audience=audience claims=claims", ""),
    ("access: SharingRules", "allows_public_data=public-data quotas=quotas journal=journal", ""),
    ("access: JournalSettings", "keep_ms=keep max_bytes=max-size marks=marks", ""),
    ("fsm: KeyUpkeep", "policy=key-policy", "encrypted_at rewritten replaced_kek leak"),
    ("fsm: KeyPolicy", "max_age_ms=max-age window=window rate=rate lock_within_ms=lock-within", ""),
    ("fsm: Catalog", "placement=placement", "version groups moves last_range is_distributed"),
    (
        "fsm: PlacementSettings",
        "replicas=replicas range_bytes=range-size dead_after_ms=dead-after paused=paused",
        "",
    ),
    (
        "backup: BackupState",
        "schedule=backups declined_at=not-needed",
        "scheduled_at current next begun_by_hand backups increment_problem full_copy_problem restore last_restore \
         stopped_schedule is_recovering restored_from is_retention_paused observed_time unfinished",
    ),
    (
        "backup: Schedule",
        "target=target every=every full_every=full-every keep=keep max_hold=max-gc-hold verify_rate=verify-rate",
        "",
    ),
];

/// A setting in a new type needs a new kind of log entry, or a new kind of row. Each item has a file, the text in front
/// of the names there, and the names whose settings are in [`STORED`].
const CARRIERS: [(&str, &str, &str); 5] = [
    (
        SERIALIZED,
        "fsm: Command::",
        "Catalog Ceiling Group Job Operation Ownership PreWrite RaiseVersion RegisterWriter Resolve Step Transaction \
         Upkeep WriteBatch",
    ),
    (SERIALIZED, "fsm: UpkeepChange::", "Erasure ExposeKek Goal Leak Policy"),
    (
        SERIALIZED,
        "fsm: CatalogCommand::",
        "AddReplica Assign BeginMove Configure CreateGroup EndMove Merge RemoveReplica SaveBackups SetReplicaState Split",
    ),
    (
        "server/base/types/src/key_spaces.rs",
        "pub const ",
        "RESERVED_PREFIX S3_DIRECTORY S3_CHUNKS DYNAMODB_DEFINITIONS DYNAMODB_DATASETS NAME_SECRET S3_SHARDS \
         SQS_DIRECTORY SQS_SHARDS REDIS_KEYS REDIS_CODE DYNAMODB_TOKENS USERS SHARING_RULES JOURNALS RESPONSE_TAG",
    ),
    ("server/cluster/access/src/directory.rs", "pub const ", "ISSUER_TAG USER_TAG"),
];
const SERIALIZED: &str = "tests/compatibility/serialized.txt";

#[test]
fn no_unknown_entry_or_row_can_carry_a_setting() -> Result<()> {
    for (path, prefix, known) in CARRIERS {
        let text = read(path)?;
        let names = text.lines().filter_map(|line| line.strip_prefix(prefix)?.split([' ', '[', ':']).next());
        let unknown = &BTreeSet::from_iter(names) ^ &BTreeSet::from_iter(known.split_whitespace());
        ensure!(unknown.is_empty(), "{path}: list these, and add their settings to STORED: {unknown:?}");
    }
    Ok(())
}

#[test]
fn each_stored_field_has_a_key_or_is_no_setting() -> Result<()> {
    let schema = SettingsFile::schema().as_value().to_string();
    for (name, settings, others) in STORED {
        let mut known = BTreeSet::from_iter(others.split_whitespace().map(str::to_owned));
        for (field, key) in settings.split(' ').filter_map(|pair| pair.split_once('=')) {
            ensure!(schema.contains(&format!("{key:?}:{{")), "{name}: the file has no key {key}");
            known.insert(field.to_owned());
        }
        let stored = BTreeSet::from_iter(members_of(name)?);
        ensure!(
            stored == known,
            "{name}: give these a key, or list them as no setting: {:?}",
            &stored ^ &known
        );
    }
    Ok(())
}
