//! The encryption settings of a node. The replicated state of the cluster determines which data is encrypted.

use std::collections::BTreeSet;
use std::path::PathBuf;

use elastickv_crypto::Compression;
use elastickv_kek::KekUri;
use elastickv_repository::{MAX_RECOVERY_KEYS, RecoveryKey};

use super::{ConfigError, ServerSettings, SettingName};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncryptionConfig {
    pub enabled: bool,
    /// The node accepts no write until the cluster encrypts it. As the leader, it enables encryption by itself.
    pub required: bool,
    pub kek: Option<KekUri>,
    pub kek_previous: Option<KekUri>,
    pub kms_env_file: Option<PathBuf>,
    pub recovery_keys: Vec<RecoveryKey>,
    pub accepts_kek_beside_data: bool,
    pub compression: Compression,
    pub rotate_on_startup: bool,
    pub accept_exhausted_epoch: bool,
}

/// The error if one setting requires another setting, which is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{given} requires {required}")]
pub struct MissingRequiredSetting {
    pub given: SettingName,
    pub required: SettingName,
}

impl EncryptionConfig {
    pub fn new(settings: &ServerSettings) -> Result<Self, ConfigError> {
        let is_uncompressed = settings.parse(SettingName::NoCompression)?;
        Ok(Self {
            enabled: settings.parse(SettingName::EncryptionEnabled)?,
            required: settings.parse(SettingName::RequireEncryption)?,
            kek: kek_uri(settings, SettingName::Kek)?,
            kek_previous: kek_uri(settings, SettingName::KekPrevious)?,
            kms_env_file: settings.optional(SettingName::KmsEnvFile)?,
            recovery_keys: recovery_keys(settings)?,
            accepts_kek_beside_data: settings.parse(SettingName::AcceptKekBesideData)?,
            compression: if is_uncompressed { Compression::Never } else { Compression::IfSmaller },
            rotate_on_startup: settings.parse(SettingName::RotateOnStartup)?,
            accept_exhausted_epoch: settings.parse(SettingName::AcceptExhaustedEpoch)?,
        })
    }

    /// Checks the dependencies between these settings. A missing KEK is reported later, at startup.
    pub fn check(&self) -> Result<(), MissingRequiredSetting> {
        let missing = |given, required| Err(MissingRequiredSetting { given, required });
        if self.kek_previous.is_some() && self.kek.is_none() {
            return missing(SettingName::KekPrevious, SettingName::Kek);
        }
        let dependent = [
            (SettingName::Kek, self.kek.is_some()),
            (SettingName::RecoveryKeys, !self.recovery_keys.is_empty()),
            (SettingName::RequireEncryption, self.required),
            (SettingName::RotateOnStartup, self.rotate_on_startup),
            (SettingName::AcceptExhaustedEpoch, self.accept_exhausted_epoch),
        ];
        let unmet = dependent.into_iter().find(|(_, is_set)| *is_set && !self.enabled);
        unmet.map_or(Ok(()), |(given, _)| missing(given, SettingName::EncryptionEnabled))
    }
}

fn kek_uri(settings: &ServerSettings, name: SettingName) -> Result<Option<KekUri>, ConfigError> {
    let parsed = settings.get(name).map(str::parse::<KekUri>).transpose();
    parsed.map_err(|error| ConfigError::InvalidSecret { name, reason: error.to_string() })
}

/// The value may be a private key by mistake, so an error must not show it.
fn recovery_keys(settings: &ServerSettings) -> Result<Vec<RecoveryKey>, ConfigError> {
    let name = SettingName::RecoveryKeys;
    let invalid = |reason: &str| ConfigError::InvalidSecret { name, reason: reason.to_owned() };
    let texts =
        settings.get(name).unwrap_or_default().split(',').map(str::trim).filter(|text| !text.is_empty());
    let keys = texts.map(str::parse).collect::<Result<BTreeSet<_>, _>>().map_err(invalid)?;
    if keys.len() > MAX_RECOVERY_KEYS {
        return Err(invalid(&format!("at most {MAX_RECOVERY_KEYS} keys are allowed")));
    }
    Ok(keys.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::SettingName::{AcceptExhaustedEpoch, EncryptionEnabled, Kek, KekPrevious, RotateOnStartup};
    use super::*;

    fn encryption(pairs: &[(SettingName, &str)]) -> Result<EncryptionConfig, ConfigError> {
        EncryptionConfig::new(&ServerSettings::of(pairs))
    }

    #[test]
    fn an_invalid_kek_uri_is_not_shown() {
        let error = encryption(&[(Kek, "c2VjcmV0LXNlY3JldC1zZWNyZXQtc2VjcmV0")]).unwrap_err();
        assert!(error.to_string().starts_with("invalid kek: ") && !error.to_string().contains("c2Vj"));
        let error = encryption(&[(EncryptionEnabled, "yes")]).unwrap_err();
        assert!(error.to_string().contains("encryption-enabled"), "only true and false are valid");
    }

    #[test]
    fn errors_name_the_missing_required_setting() {
        let checked = |pairs: &[(SettingName, &str)]| encryption(pairs).unwrap().check();
        let file = "file:/kek.bin";
        let enabled = (EncryptionEnabled, "true");
        assert_eq!(checked(&[]), Ok(()));
        assert_eq!(checked(&[enabled]), Ok(()), "a missing KEK is reported elsewhere");
        assert_eq!(checked(&[enabled, (Kek, file), (KekPrevious, file)]), Ok(()));
        let lacks = |given, required| Err(MissingRequiredSetting { given, required });
        assert_eq!(checked(&[(Kek, file)]), lacks(Kek, EncryptionEnabled));
        assert_eq!(checked(&[enabled, (KekPrevious, file)]), lacks(KekPrevious, Kek));
        for name in [RotateOnStartup, AcceptExhaustedEpoch] {
            assert_eq!(checked(&[(name, "true")]), lacks(name, EncryptionEnabled));
        }
    }
}
