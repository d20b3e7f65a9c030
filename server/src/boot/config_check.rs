//! `elastickv config check`: opens the files that the settings name, as a start would, and changes nothing.

use std::io::ErrorKind;

use elastickv_kek::{Kek, KekUri};
use elastickv_sys::clock::SystemClock;
use elastickv_sys::files::{Files, SystemFiles};
use elastickv_sys::random::SystemRandom;

use crate::config::Config;
use crate::exit::StopReason;
use crate::listener::Authorizer;
use crate::refusal;

/// Returns a line for each result.
pub fn check_files(config: &Config) -> Result<String, StopReason> {
    config.encryption.check()?;
    let mut lines = vec![String::new()];
    if let Some(certificates) = Authorizer::new(config, SystemClock::shared())?.certificates() {
        let cluster = &certificates.me().cluster;
        if let Some(other) = config.cluster_name.as_ref().filter(|name| *name != cluster) {
            let what = format!("the certificate belongs to cluster {cluster}, not to {other}");
            return Err(StopReason::refused("TlsFilesUnusable", what, "correct cluster-name or tls-cert"));
        }
        let until = elastickv_fsm::UnixMillis::new(certificates.not_after_ms()).utc();
        lines.push(format!(
            "the TLS files and the access file are usable; the certificate expires at {until}"
        ));
    }
    if config.encryption.enabled && config.encryption.kek.is_none() {
        let what = "encryption-enabled is set, but kek is not";
        return Err(StopReason::refused(
            "KekMissing",
            what,
            "set kek; `elastickv-admin kms generate` creates one",
        ));
    }
    crate::keys::read_variables(&config.encryption)?;
    for uri in config.encryption.kek.iter().chain(&config.encryption.kek_previous) {
        lines.push(if let KekUri::Kms(_) = uri {
            format!("the KEK {uri} was not contacted; test it with `elastickv-admin kms check`")
        } else {
            Kek::open(uri, SystemRandom::shared()).map_err(|error| refusal::kek(uri, &error))?;
            format!("the KEK {uri} is readable")
        });
    }
    let dir = &config.data_dir;
    elastickv_datadir::check_format(&SystemFiles, dir)?;
    lines.push(match SystemFiles.list(dir) {
        Ok(_) => format!("the data directory {} is readable", dir.display()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            format!("the data directory {} does not exist yet", dir.display())
        }
        Err(error) => return Err(refusal::data_dir(dir, &error)),
    });
    Ok(lines.join("\n") + "\n")
}
