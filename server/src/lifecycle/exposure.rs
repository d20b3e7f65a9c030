//! Collects the evidence for [`Exposure`]: where the members keep their secrets, the users, and the backups.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::Issuer;
use elastickv_backup::{BackupState, KnownBackup};
use elastickv_fsm::{UnixMillis, UpkeepChange};
use elastickv_kek::kms::KmsService;
use elastickv_kek::{KekUri, file};
use elastickv_lifecycle::exposure::{
    BackupEvidence, CredentialKind, Exposure, ExposureEvidence, KekCustody, MemberCredential, MemberSecrets,
    SecretPlace, StoredSecrets, fingerprint, keks_beside_data,
};
use elastickv_lifecycle::save_upkeep;
use elastickv_store::{Call, Consistency, Procedure, ReadAt, Requester, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerError;
use elastickv_sys::{devices, task};
use elastickv_types::NodeName;
use elastickv_types::key_spaces::NAME_SECRET;
use futures_util::future::join_all;

use crate::node::Node;

/// `elastickv-admin` waits two seconds for the whole result.
const TIMEOUT: Duration = Duration::from_secs(1);
const METRIC_INTERVAL: Duration = Duration::from_secs(15);

struct DescribeSecrets(Weak<Node>);

impl Procedure for DescribeSecrets {
    const NAME: &'static str = "keys.secrets";
    type Request = ();
    type Response = MemberSecrets;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<MemberSecrets, StoreError> {
        let node = self.0.upgrade().ok_or(StoreError::Stopping)?;
        Ok(task::in_place(|| own_secrets(&node)))
    }
}

pub(super) fn start(node: &Arc<Node>) {
    node.store.register(Arc::new(DescribeSecrets(Arc::downgrade(node))));
    node.control_group().repeat_while_leading("exposure", METRIC_INTERVAL, node.clone(), update_metrics);
}

async fn update_metrics(node: Arc<Node>) -> Result<(), WorkerError> {
    let exposure = judge(&node, false).await;
    *node.exposure.lock() = node.control_group().leading_term().map(|term| (term, exposure));
    Ok(())
}

/// After the KEK has moved, nothing else shows where it was. If the change is not saved, the next round repeats it.
async fn remember_exposed_kek(node: &Node, members: &[(NodeName, Option<MemberSecrets>)]) {
    let control = node.control_state();
    let known = control.goals.exposed_kek.as_ref().map(|exposed| exposed.kek.identity());
    if let Some(&kek) = keks_beside_data(&control, members).first()
        && known != Some(kek.identity())
        && !SafetyRule::RememberExposedKek.is_disabled()
    {
        let save = save_upkeep(node, UpkeepChange::ExposeKek(kek.clone()));
        drop(tokio::time::timeout(TIMEOUT / 2, save).await);
    }
}

pub(crate) async fn judge(node: &Arc<Node>, may_name_users: bool) -> Exposure {
    let (members, stored) =
        tokio::join!(ask_members(node, TIMEOUT), tokio::time::timeout(TIMEOUT, stored_secrets(node)));
    remember_exposed_kek(node, &members).await;
    let backups = BackupState::of(&node.store).ok().map(|state| {
        let evidence = |it: &KnownBackup, is_unfinished| BackupEvidence {
            id: it.id.clone(),
            kek: it.kek.clone(),
            created: UnixMillis::new(it.from.unix_ms()),
            is_mounted: it.target.starts_with("file:"),
            is_unfinished,
            recovery_keys: it.recovery_keys.iter().map(ToString::to_string).collect(),
        };
        let unfinished = state.unfinished.iter().map(|it| evidence(it, true));
        state.backups.iter().map(|it| evidence(it, false)).chain(unfinished).collect()
    });
    let stored = stored.ok().and_then(Result::ok);
    Exposure::judge(&ExposureEvidence {
        control: &node.control_state(),
        members,
        backups,
        stored,
        may_name_users,
    })
}

pub(crate) async fn ask_members(
    node: &Arc<Node>,
    timeout: Duration,
) -> Vec<(NodeName, Option<MemberSecrets>)> {
    let procedure = &DescribeSecrets(Arc::downgrade(node));
    let mut members = node.store.members();
    members.sort_by_key(|member| member.name.clone());
    let calls = members.into_iter().map(|member| async move {
        (member.name, node.store.call_member(procedure, member.id, &(), timeout).await.ok())
    });
    join_all(calls).await
}

async fn stored_secrets(node: &Node) -> Result<StoredSecrets, StoreError> {
    let mut access_keys = Vec::new();
    for user in node.store.users().list().await? {
        let created = user.oldest_access_key_ms(node.wall_time().get());
        access_keys.extend(created.map(|ms| (user.name, UnixMillis::new(ms))));
    }
    let key = Bytes::from_static(NAME_SECRET);
    let row = node
        .store
        .kv()
        .get(Requester::INTERNAL, &key, ReadAt::Newest, Consistency::Linearizable)
        .await?
        .found;
    let created = |issuer: Issuer| (issuer.name, UnixMillis::new(issuer.session_secret.created_ms));
    let session_secrets = node.store.users().issuers().into_iter().map(created).collect();
    Ok(StoredSecrets {
        access_keys,
        session_secrets,
        name_secret: row.map(|row| UnixMillis::new(row.commit_ts.unix_ms())),
    })
}

/// `None` stands for the environment.
fn place_of(node: &Node, path: Option<&Path>) -> SecretPlace {
    let unknown = |why: &str| SecretPlace::Unknown(why.to_owned());
    let Some(path) = path else {
        return unknown("comes from the environment, whose source may be on the data's disk");
    };
    match devices::share_a_disk(path, &node.config.data_dir) {
        Some(true) => SecretPlace::DataDisk,
        _ if file::is_credential(path) => {
            unknown("comes from systemd; it is safe only if a TPM has sealed it")
        }
        Some(false) => SecretPlace::Elsewhere,
        None => unknown("is on another file system, but the node cannot tell on which disk"),
    }
}

fn own_secrets(node: &Node) -> MemberSecrets {
    let mut secrets = MemberSecrets { credentials: logins(node), ..MemberSecrets::default() };
    let Some(loaded) = node.keys.as_ref().map(|keys| keys.settings.loaded()) else { return secrets };
    secrets.accepts_kek_beside_data = loaded.config.accepts_kek_beside_data;
    secrets.recovery_keys = loaded.config.recovery_keys.iter().map(|key| key.name().to_string()).collect();
    for (uri, kek) in loaded.iter() {
        let place = match uri {
            KekUri::File(path) => place_of(node, Some(path)),
            KekUri::Environment(_) => place_of(node, None),
            KekUri::Kms(uri) if uri.service() == KmsService::Pkcs11 => SecretPlace::Unknown(
                "is a PIN; the node cannot tell whether a thief can reach the token".to_owned(),
            ),
            KekUri::Kms(uri) => {
                let mut worst = SecretPlace::Elsewhere;
                for found in uri.service().static_credentials(loaded.variables.clone()) {
                    let place = place_of(node, found.file.as_deref());
                    worst = worst.max(place.clone());
                    secrets.credentials.push(MemberCredential {
                        kind: CredentialKind::Kms,
                        fingerprint: fingerprint(&*found.secret),
                        place,
                    });
                }
                worst
            }
        };
        secrets.keks.push(KekCustody { label: kek.label(), is_kms: matches!(uri, KekUri::Kms(_)), place });
    }
    secrets
}

fn logins(node: &Node) -> Vec<MemberCredential> {
    let Some((tls, authentication)) = node.config.tls.as_ref().zip(node.authorizer.authentication()) else {
        return Vec::new();
    };
    let credential = |kind, secret: &[u8], file: &Path| MemberCredential {
        kind,
        fingerprint: fingerprint(secret),
        place: place_of(node, Some(file)),
    };
    let mut found = Vec::new();
    // There is no revocation of certificates. A stolen key works as long as the members trust its CA.
    for authority in authentication.certificates.authority_keys() {
        found.push(credential(CredentialKind::NodeKey, &authority, &tls.certificates.key));
    }
    for (file, secret) in authentication.access.load().secrets() {
        found.push(credential(CredentialKind::AccessKey, secret, &tls.access.with_file_name("").join(file)));
    }
    found
}
