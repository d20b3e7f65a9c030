//! A KEK whose availability is controlled by a file.
//!
//! ```text
//! fail       every call fails with "unavailable"
//! hang       no call returns
//! fail 3     like `fail`, after three successful calls
//! ```
//!
//! Without the file, or with any other content, all calls succeed. Each affected call is recorded in a second file,
//! so that tests can check which calls the fault has hit.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_kek::{Kek, KekError, KekProvider, Result, WrappedDataKey};
use elastickv_sys::files::{OpenMode, SharedFiles};
use elastickv_types::{ClusterId, KekLabel, WrappedKey};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const MAX_SETTING_BYTES: u64 = 64;
/// A hanging call waits this long, which is longer than the deadline of any caller.
const LONG_TIMEOUT: Duration = Duration::from_hours(24);

struct FailingKek {
    kek: Kek,
    files: SharedFiles,
    control_file: PathBuf,
    /// The last content of the control file, and the number of KEK calls since that content changed.
    last_setting: Mutex<(String, u64)>,
}

/// Returns this KEK with its availability controlled by `control_file`.
pub fn controlled_by(kek: Kek, files: SharedFiles, control_file: &Path) -> Kek {
    Kek::new(Arc::new(FailingKek {
        kek,
        files,
        control_file: control_file.to_owned(),
        last_setting: Mutex::default(),
    }))
}

impl FailingKek {
    fn read_setting(&self) -> String {
        let read = self.files.read(&self.control_file, MAX_SETTING_BYTES).unwrap_or_default();
        String::from_utf8_lossy(&read).trim().to_owned()
    }

    /// Whether this call is affected, given the file's current content.
    fn is_affected(&self, setting: &str) -> bool {
        let mut last_setting = self.last_setting.lock();
        if last_setting.0 != setting {
            *last_setting = (setting.to_owned(), 0);
        }
        last_setting.1 += 1;
        let (mode, successful_calls) = setting.split_once(' ').unwrap_or((setting, "0"));
        let successful_calls: u64 = successful_calls.parse().unwrap_or(0);
        matches!(mode, "fail" | "hang") && last_setting.1 > successful_calls
    }

    fn record_hit(&self, call: &str, setting: &str) {
        let path = self.control_file.with_extension("hits");
        let line = format!("{setting}: {call}\n");
        let mode = if self.files.exists(&path).unwrap_or(false) { OpenMode::Write } else { OpenMode::New };
        let recorded = self.files.open(&path, mode).and_then(|file| {
            let end = file.len()?;
            file.write_all_at(line.as_bytes(), end)
        });
        recorded.expect("cannot record the injected fault");
    }

    async fn inject_fault(&self, call: &str) -> Result<()> {
        let setting = self.read_setting();
        if !self.is_affected(&setting) {
            return Ok(());
        }
        self.record_hit(call, &setting);
        if setting.starts_with("fail") {
            let (provider, reason) = (self.kek.label().provider, "simulated outage".to_owned());
            return Err(KekError::Unavailable { provider, reason });
        }
        while self.read_setting() == setting {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }
}

impl KekProvider for FailingKek {
    fn label(&self) -> KekLabel {
        self.kek.label()
    }

    fn wrap<'a>(&'a self, cluster: ClusterId, key: &'a KeyMaterial) -> BoxFuture<'a, Result<WrappedDataKey>> {
        Box::pin(async move {
            self.inject_fault("wrap").await?;
            self.kek.wrap(cluster, key, Instant::now() + LONG_TIMEOUT).await
        })
    }

    fn unwrap<'a>(
        &'a self,
        context: WrapContext,
        wrapped: &'a WrappedKey,
    ) -> BoxFuture<'a, Result<KeyMaterial>> {
        Box::pin(async move {
            self.inject_fault("unwrap").await?;
            self.kek.unwrap_without_commitment(context, wrapped, Instant::now() + LONG_TIMEOUT).await
        })
    }
}
