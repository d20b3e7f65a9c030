//! The stages that replace keys, rewrite old values, and recreate a damaged sidecar.

use serde_json::Value;

use super::demonstration::{DemoRun, YES};
use super::sandbox::{ensure, list, number, stage_error, text};
use crate::error::CliError;
use crate::local_files;
use crate::runner::file_error;

const REFUSAL: &str = "SidecarDamaged";
const REFUSED_EXIT_CODE: i32 = 3;
const MAX_SIDECAR_BYTES: u64 = 1 << 20;

impl DemoRun<'_> {
    pub(crate) async fn rotate(&mut self) -> Result<String, CliError> {
        let before = self.active_key().await?;
        let done = self.done(&["encryption", "rotate-dek", "--purpose", "storage"]).await?;
        let now = self.active_key().await?;
        ensure(before != now, || format!("DEK {before} is still active"))?;
        self.replaced_key = Some(before);
        Ok(format!("DEK {} replaces {before:#010x}", text(&done, "/key_hex")))
    }

    async fn active_key(&self) -> Result<u64, CliError> {
        let keys = self.done(&["encryption", "keys", "list"]).await?;
        let is_active = |key: &&Value| text(key, "/purpose") == "storage" && text(key, "/state") == "active";
        let active = list(&keys, "/keys").iter().find(is_active);
        active.map(|key| number(key, "/key_id")).ok_or_else(|| stage_error("no storage DEK is active"))
    }

    pub(crate) async fn rewrite(&self) -> Result<String, CliError> {
        let output = self.done(&["encryption", "rewrite"]).await?;
        let members = list(&output, "/job/members");
        let rows: u64 = members.iter().map(|member| number(member, "/rows")).sum();
        ensure(text(&output, "/job/log_encrypted") == "true", || {
            "a log still contains plaintext".to_owned()
        })?;
        Ok(format!("{rows} values on {} members encrypted again, old data erased", members.len()))
    }

    pub(crate) async fn count(&self) -> Result<String, CliError> {
        let output = self.done(&["encryption", "status", "--verify"]).await?;
        let members = list(&output, "/verification/members");
        let rows: u64 = members.iter().map(|member| number(member, "/rows")).sum();
        let clear: u64 = members.iter().map(|member| number(member, "/clear_rows")).sum();
        ensure(rows > 0 && clear == 0, || format!("{clear} of {rows} values are plaintext"))?;
        Ok(format!("{rows} values on {} members counted, none in plaintext", members.len()))
    }

    pub(crate) async fn retire(&self) -> Result<String, CliError> {
        let key = self.replaced_key.ok_or_else(|| stage_error("no DEK was replaced"))?;
        let (id, active) = (key.to_string(), self.active_key().await?.to_string());
        // The active key cannot be retired.
        let line = ["encryption", "retire-dek", "--key-id", &active];
        self.admin(&[&line[..], &YES].concat()).await?.refused(3, "EK-1201")?;
        let line = ["encryption", "retire-dek", "--prepare", "--key-id", &id];
        self.done(&[&line[..], &YES].concat()).await?;
        let keys = self.done(&["encryption", "keys", "list"]).await?;
        let is_listed = list(&keys, "/keys").iter().any(|one| number(one, "/key_id") == key);
        ensure(!is_listed, || format!("DEK {id} is still in the list"))?;
        Ok(format!("DEK {key:#010x} closed and removed from all nodes"))
    }

    pub(crate) async fn damage(&mut self) -> Result<String, CliError> {
        let index = self.follower().await?;
        self.node(index)?.stop().await?;
        let file = self.node(index)?.data_dir.join("encryption/keys.json");
        let mut bytes =
            local_files::read_at_most(&file, MAX_SIDECAR_BYTES).map_err(file_error(file.display()))?;
        bytes.truncate(bytes.len() / 2);
        local_files::replace(&file, &bytes).map_err(file_error(file.display()))?;
        let copy = file.with_added_extension("copy");
        local_files::remove(&copy).map_err(file_error(copy.display()))?;
        self.start(index)?;
        let node = self.node(index)?;
        let status = node.wait_for_exit().await?;
        let (name, log_line) = (node.name.clone(), node.last_log_line());
        let refused = status.code() == Some(REFUSED_EXIT_CODE) && log_line.contains(REFUSAL);
        ensure(refused, || format!("{name} ended with {status}: {log_line}"))?;
        self.damaged_node = Some(index);
        Ok(format!("{name} refuses to start: {REFUSAL}; the others continue"))
    }

    pub(crate) async fn resync(&mut self) -> Result<String, CliError> {
        let index = self.damaged_node.ok_or_else(|| stage_error("nothing was damaged"))?;
        let data_dir = self.node(index)?.data_dir.to_string_lossy().into_owned();
        let output = self.done(&["encryption", "resync-sidecar", "--data-dir", &data_dir]).await?;
        self.start(index)?;
        self.wait("ready").await?;
        self.check_sidecars_in_sync().await?;
        let epochs = list(&output, "/keys").iter().map(|key| number(key, "/local_epoch"));
        let (name, source) = (text(&output, "/node"), text(&output, "/source"));
        let epoch = epochs.max().unwrap_or_default();
        Ok(format!("{name}: recreated from its {source}, epoch {epoch}; in sync"))
    }
}
