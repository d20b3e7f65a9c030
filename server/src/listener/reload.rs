//! Reloads certificates and the access file when they change.
//!
//! If a new file is invalid, the previous file stays in use. This state is dangerous: revoked callers still have
//! access, and the node cannot restart. So the error is logged repeatedly.
//!
//! A partially written file can look valid. So a change is applied only after two reads have returned the same content.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_tls::{ReloadResult, ReloadingCertificates};

use super::access_file::AccessFile;
use super::authorize::{Authentication, Authorizer};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 86_400_000;
/// Warnings start this long before a certificate expires.
const EXPIRY_WARNING_MS: u64 = 14 * DAY_MS;
const EXPIRY_WARNING_INTERVAL_MS: u64 = DAY_MS / 4;
/// How often a warning about an invalid file is repeated.
const REPEAT_INTERVAL_MS: u64 = 3_600_000;

/// What the reload task remembers between two checks.
#[derive(Default)]
struct ReloadState {
    access: InvalidFile,
    certificates: InvalidFile,
    expiry_logged_ms: u64,
    /// The digest of the access file at the last check, or its error. It is applied if the next check agrees.
    last_access_file: Option<Result<[u8; 32], String>>,
}

#[derive(Default)]
struct InvalidFile {
    error: String,
    logged_ms: u64,
}

impl InvalidFile {
    /// Whether to log the error now. The same error is logged only once per `REPEAT_INTERVAL_MS`.
    fn should_log(&mut self, error: &str, now_ms: u64) -> bool {
        let is_due = self.error != error || now_ms >= self.logged_ms.saturating_add(REPEAT_INTERVAL_MS);
        if is_due {
            *self = Self { error: error.to_owned(), logged_ms: now_ms };
        }
        is_due
    }
}

/// Checks the files until it is cancelled.
pub(crate) async fn reload_changed_files(authorizer: Arc<Authorizer>) {
    let mut state = ReloadState::default();
    while authorizer.authentication.is_some() {
        let authorizer = authorizer.clone();
        // A file system that hangs must not block a thread of the runtime.
        state = elastickv_sys::task::blocking(move || reload(&authorizer, state)).await.unwrap_or_default();
        elastickv_sys::periodic::sleep(POLL_INTERVAL).await;
    }
}

fn reload(authorizer: &Authorizer, mut state: ReloadState) -> ReloadState {
    let (Some(authentication), now) = (&authorizer.authentication, authorizer.clock.unix_ms()) else {
        return state;
    };
    reload_certificates(&authentication.certificates, &mut state.certificates, now);
    reload_access_file(authentication, &mut state, now);
    let expiry = authentication.certificates.not_after_ms();
    if expiry < now.saturating_add(EXPIRY_WARNING_MS)
        && now >= state.expiry_logged_ms.saturating_add(EXPIRY_WARNING_INTERVAL_MS)
    {
        tracing::warn!(
            days = expiry.saturating_sub(now) / DAY_MS,
            "the certificate of this node expires soon, or that of its client ports"
        );
        state.expiry_logged_ms = now;
    }
    state
}

fn reload_certificates(certificates: &ReloadingCertificates, invalid_file: &mut InvalidFile, now: u64) {
    let error = match certificates.reload(now) {
        ReloadResult::Replaced => {
            tracing::info!("loaded new certificates");
            String::new()
        }
        ReloadResult::Rejected(error) => error.to_string(),
        ReloadResult::Unchanged if certificates.has_rejected_files() => invalid_file.error.clone(),
        ReloadResult::Unchanged => String::new(),
    };
    if error.is_empty() {
        *invalid_file = InvalidFile::default();
    } else if invalid_file.should_log(&error, now) {
        tracing::warn!(error, "cannot load the new certificates; the previous ones remain in use");
    }
}

fn reload_access_file(authentication: &Authentication, state: &mut ReloadState, now: u64) {
    let loaded = AccessFile::load(&authentication.access_file);
    let found = loaded.as_ref().map(|access| access.digest).map_err(String::clone);
    let is_stable = state.last_access_file.replace(found.clone()) == Some(found);
    match loaded {
        Ok(access) if access.digest == authentication.access.load().digest => {
            clear_access_error(authentication, state);
        }
        _ if !is_stable => {}
        Ok(access) => {
            authentication.access.store(Arc::new(access));
            authentication.access_changes.send_replace(());
            tracing::info!("loaded a new access file");
            clear_access_error(authentication, state);
        }
        Err(error) => {
            authentication.access_file_invalid.store(true, Ordering::Relaxed);
            if state.access.should_log(&error, now) {
                tracing::warn!(%error, "cannot load the new access file; the previous one remains in use");
            }
        }
    }
}

fn clear_access_error(authentication: &Authentication, state: &mut ReloadState) {
    authentication.access_file_invalid.store(false, Ordering::Relaxed);
    state.access = InvalidFile::default();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_about_an_invalid_file_is_repeated_every_hour() {
        let mut invalid_file = InvalidFile::default();
        assert!(invalid_file.should_log("line 3", 1_000_000_000_000));
        assert!(!invalid_file.should_log("line 3", 1_000_000_001_000));
        assert!(invalid_file.should_log("line 4", 1_000_000_002_000));
        assert!(!invalid_file.should_log("line 4", 1_000_000_001_000 + REPEAT_INTERVAL_MS));
        assert!(invalid_file.should_log("line 4", 1_000_000_002_000 + REPEAT_INTERVAL_MS));
    }
}
