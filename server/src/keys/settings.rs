//! Loads the KEKs that the settings name, and loads them again when the settings or their files change (ADR 95).

use std::io::ErrorKind;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use elastickv_crypto::WrapContext;
use elastickv_kek::kms::KmsVariables;
use elastickv_kek::{Kek, KekError, KekUri};
use elastickv_keyring::Keystore;
use elastickv_lifecycle::{EncryptionMetrics, KEK_TIMEOUT, Keks, SharedKeks};
use elastickv_sys::random::SharedRandom;
use elastickv_sys::{periodic, task};
use elastickv_types::KekLabel;
use parking_lot::Mutex;

use super::kek_name;
use crate::config::{Config, EncryptionConfig};
use crate::exit::StopReason;
use crate::{ffi, refusal};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A test of rejected settings may call a KMS.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub struct LoadedKeks {
    pub config: EncryptionConfig,
    pub variables: Option<Arc<KmsVariables>>,
    keks: Keks,
}

#[derive(Debug)]
pub struct KekSettings {
    pub keks: SharedKeks,
    /// Once it is set, new KEKs must unwrap its DEKs.
    pub keystore: OnceLock<Arc<Keystore>>,
    loaded: Mutex<LoadedKeks>,
    error: Mutex<Option<String>>,
    config: Config,
    random: SharedRandom,
}

impl LoadedKeks {
    /// The current KEK, and then the previous one.
    pub fn iter(&self) -> impl Iterator<Item = (&KekUri, &Kek)> {
        let current = self.config.kek.iter().map(|uri| (uri, &self.keks.current));
        current.chain(self.config.kek_previous.iter().zip(&self.keks.previous))
    }

    fn labels(&self) -> Vec<KekLabel> {
        self.iter().map(|(_, kek)| kek.label()).collect()
    }

    fn open(
        node: &Config,
        config: EncryptionConfig,
        random: &SharedRandom,
        earlier: Option<&Self>,
    ) -> Result<Option<Self>, StopReason> {
        let Some(uri) = &config.kek else { return Ok(None) };
        let variables = read_variables(&config)?.map(Arc::new);
        let open = |uri: &KekUri| {
            // A variable with a KEK was erased, and a KMS client has a login.
            let reusable = earlier.filter(|earlier| match uri {
                KekUri::File(_) => false,
                KekUri::Environment(_) => true,
                KekUri::Kms(_) => earlier.variables == variables,
            });
            match reusable.and_then(|earlier| earlier.iter().find(|(known, _)| *known == uri)) {
                Some((_, kek)) => Ok(kek.clone()),
                None => {
                    Kek::open_with(uri, random.clone(), variables.clone()).map(|kek| node.testing.kek(kek))
                }
            }
        };
        let current = open(uri).map_err(|error| refusal::kek(uri, &error))?;
        let previous = match config.kek_previous.as_ref().map(|uri| (uri, open(uri))) {
            // It may have been destroyed after its replacement. If a DEK still needs it, a later check fails.
            None
            | Some((_, Err(KekError::Io { kind: ErrorKind::NotFound, .. } | KekError::Environment { .. }))) => {
                None
            }
            Some((uri, opened)) => Some(opened.map_err(|error| refusal::kek(uri, &error))?),
        };
        Ok(Some(Self { config, variables, keks: Keks::new(current, previous) }))
    }

    fn missing_previous(&self) -> Option<String> {
        let uri = self.config.kek_previous.as_ref().filter(|_| self.keks.previous.is_none())?;
        Some(format!("the previous KEK {uri} does not exist"))
    }
}

pub fn read_variables(config: &EncryptionConfig) -> Result<Option<KmsVariables>, StopReason> {
    let read = config.kms_env_file.as_deref().map(KmsVariables::read).transpose();
    read.map_err(|what| StopReason::refused("KekUnusable", what, "correct the file that kms-env-file names"))
}

impl KekSettings {
    /// Returns `None` if the settings name no KEK.
    pub fn load(
        config: &Config,
        random: &SharedRandom,
        metrics: Arc<dyn EncryptionMetrics>,
    ) -> Result<Option<Arc<Self>>, StopReason> {
        let Some(loaded) = LoadedKeks::open(config, config.encryption.clone(), random, None)? else {
            return Ok(None);
        };
        for (uri, _) in loaded.iter() {
            if let KekUri::Environment(name) = uri {
                ffi::erase_variable(name);
            }
        }
        if let Some(problem) = loaded.missing_previous() {
            tracing::warn!("{problem}; continuing without it");
        }
        Ok(Some(Arc::new(Self {
            keks: SharedKeks::new(Keks { metrics: Some(metrics), ..loaded.keks.clone() }),
            keystore: OnceLock::new(),
            loaded: Mutex::new(loaded),
            error: Mutex::default(),
            config: config.clone(),
            random: random.clone(),
        })))
    }

    pub fn loaded(&self) -> LoadedKeks {
        self.loaded.lock().clone()
    }

    /// Why the node does not use the KEKs that its settings name now.
    pub fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    pub(crate) async fn reload_regularly(self: Arc<Self>) {
        loop {
            periodic::sleep(if self.error().is_some() { RETRY_INTERVAL } else { POLL_INTERVAL }).await;
            let error = self.reload().await.err();
            if error.is_some() && error != self.error() {
                tracing::warn!(error, "cannot load the new KEK settings; the previous ones remain in use");
            }
            *self.error.lock() = error;
        }
    }

    async fn reload(self: &Arc<Self>) -> Result<(), String> {
        let settings = self.clone();
        // A file system that hangs must not block a thread of the runtime.
        let new = task::blocking(move || settings.read()).await.map_err(|error| error.to_string())??;
        let old = self.loaded();
        if new.labels() != old.labels() || new.variables != old.variables {
            self.test(&new.keks).await.map_err(|error| match error {
                KekError::Mismatch { .. } => {
                    let cause = new
                        .missing_previous()
                        .unwrap_or_else(|| "name the old KEK in kek-previous".to_owned());
                    format!("{error}: {cause}")
                }
                error => error.to_string(),
            })?;
            self.keks.replace(Keks { metrics: self.keks.get().metrics, ..new.keks.clone() });
            tracing::info!(kek = kek_name(&new.keks.current.label()), "loaded new KEK settings");
        }
        *self.loaded.lock() = new;
        Ok(())
    }

    fn read(&self) -> Result<LoadedKeks, String> {
        // The error can quote the file, and any user sees it.
        let invalid = |_| "the configuration file is invalid; run `elastickv config check`";
        let config = EncryptionConfig::new(&self.config.settings.read_again().map_err(invalid)?)
            .map_err(|error| error.to_string())?;
        let opened = LoadedKeks::open(&self.config, config, &self.random, Some(&self.loaded()))
            .map_err(|stop| stop.what)?;
        opened.ok_or_else(|| "the settings name no KEK".to_owned())
    }

    /// The node must be able to restart with these KEKs, and to wrap new keys.
    async fn test(&self, keks: &Keks) -> Result<(), KekError> {
        let Some(recorded) = self.keystore.get().and_then(|store| store.recorded()) else { return Ok(()) };
        let cluster = recorded.sidecar().cluster;
        for (&key, entry) in &recorded.sidecar().keys {
            let context = WrapContext { cluster, key, purpose: entry.purpose };
            let (material, _) = keks.unwrap(context, &entry.wrapped, entry.commitment, KEK_TIMEOUT).await?;
            keks.wrap(cluster, &material).await?;
        }
        Ok(())
    }
}
