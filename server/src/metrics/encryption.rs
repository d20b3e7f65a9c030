//! Metrics about encryption.

use elastickv_crypto::ENVELOPE_OVERHEAD_BYTES;
use elastickv_keyring::{DecryptionFailure, Keystore};
use elastickv_lifecycle::exposure::Theft;
use elastickv_lifecycle::policy;
use elastickv_types::Purpose;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use super::MetricsPage;
use crate::node::Node;

impl MetricsPage {
    pub fn read_encryption(&mut self, node: &Node) {
        self.read_state(node);
        self.read_rows(node);
        self.read_upkeep(node);
        let store = node.keys.as_ref().map(|keys| &keys.store);
        let overhead = store.filter(|store| store.encrypts_rows()).map_or(0, |_| ENVELOPE_OVERHEAD_BYTES);
        let help = "Bytes that encryption currently adds to a stored value";
        self.gauge("encryption_value_overhead_bytes", help, overhead);
        let pending = store.map_or(0, |store| store.pending_keys().len());
        self.gauge("encryption_pending_keys", "DEKs that this node knows but has not unwrapped", pending);
        let recorded = store.and_then(|store| store.recorded());
        let applied = recorded.map_or(0, |recorded| recorded.sidecar().applied.get());
        let help = "Log index of the last key change in the sidecar";
        self.gauge("encryption_sidecar_raft_index", help, applied);
        if let Some(store) = store {
            self.read_keys(store);
        }
    }

    fn read_upkeep(&mut self, node: &Node) {
        let overdue = policy::overdue(&node.control_state(), node.wall_time()).unwrap_or_default();
        self.gauge(
            "encryption_overdue_seconds",
            "By how much the oldest DEK exceeds the maximum age of the policy",
            overdue.as_secs(),
        );
        let is_refused = node.keys.as_ref().is_some_and(|keys| keys.settings.error().is_some());
        self.gauge(
            "kek_settings_refused",
            "1 if the node cannot use the KEKs that its settings name now",
            is_refused,
        );

        let term = node.control_group().leading_term();
        let exposure = node
            .exposure
            .lock()
            .clone()
            .filter(|(judged_in, _)| Some(*judged_in) == term)
            .map(|(_, exposure)| exposure);
        let level = |theft| exposure.as_ref().map_or(-1, |exposure| exposure.revealed_by(theft) as i64);
        let help = "What a theft reveals: 0 no values, 1 some, 2 unknown, 3 everything; -1 unless this node leads the control group";
        self.family(
            "encryption_exposure",
            help,
            "stolen",
            [("disk", level(Theft::Disk)), ("backup", level(Theft::Backup))],
        );
        let open = exposure
            .map_or(-1, |exposure| exposure.0.iter().filter(|cause| cause.needs_action).count() as i64);
        self.gauge(
            "encryption_exposure_findings",
            "Causes of exposure that need an operator; -1 unless this node leads the control group",
            open,
        );
    }

    fn read_state(&mut self, node: &Node) {
        let Ok(view) = node.control_group().stale_view() else { return };
        let state = &view.applied.state;
        let stage = state.control.as_ref().map(|control| (control.stage_name(), 1));
        let help = "1 for the current encryption stage, as applied on this node";
        self.family("encryption_stage", help, "stage", stage);
        let last_encrypted = state.raft.last_encrypted.iter().map(|(key, index)| (key.get(), index.get()));
        let help = "Index of the last log entry encrypted under a DEK";
        self.family("encryption_last_index_per_raft_dek", help, "key_id", last_encrypted);
    }

    fn read_rows(&mut self, node: &Node) {
        let unfinished =
            node.metrics.record_rewrite(|| crate::lifecycle::rewrite_part(node)).filter(|part| !part.done);
        let remaining = unfinished.map_or(0, |part| part.total.rows.saturating_sub(part.finished.rows));
        let help = "Rows that the current rewrite still has to encrypt again";
        self.gauge("encryption_rewrite_remaining_rows", help, remaining);
        let tally = crate::lifecycle::last_row_count(node).map_or_default(|counted| counted.tally);
        let help = "Plaintext values, as of the last full count";
        self.gauge("encryption_clear_values", help, tally.clear.rows);
        let values = tally.keys.iter().map(|(key, amount)| (key.get(), amount.rows));
        let help = "Values encrypted under a DEK, as of the last full count";
        self.family("encryption_values_per_dek", help, "key_id", values);
    }

    fn read_keys(&mut self, store: &Keystore) {
        let (status, keyring) = (store.status(), store.keyring());
        let epochs = status.iter().map(|key| (key.key.get(), key.epoch.get()));
        let help = "Local epoch of this node under a DEK; 65535 means exhausted";
        self.family("encryption_local_epoch", help, "key_id", epochs);
        let encryptions = status.iter().map(|key| (key.key.get(), key.encryptions));
        let help = "Encryptions under a DEK since the start of this node";
        self.family("encryption_writes_per_dek", help, "key_id", encryptions);
        let active = |purpose: Purpose| Some((purpose.as_str(), keyring.active(purpose)?.get()));
        let help = "Active DEK of the cluster";
        self.family("encryption_active_dek_id", help, "purpose", Purpose::ALL.into_iter().filter_map(active));
        let encrypting =
            |purpose: Purpose| Some((purpose.as_str(), keyring.encrypting_key(purpose)?.0.get()));
        let help = "DEK that this node encrypts with; it may lag behind the active one";
        self.family(
            "encryption_encrypting_dek_id",
            help,
            "purpose",
            Purpose::ALL.into_iter().filter_map(encrypting),
        );
        let failures = Family::<[(&str, &str); 1], Counter>::default();
        for failure in DecryptionFailure::ALL {
            let counter = failures.get_or_create(&[("reason", failure.as_str())]);
            counter.inc_by(store.failures().get(failure));
        }
        let help = "Failed decryptions, by reason";
        self.registry.register("encryption_decrypt_failures", help, failures);
    }
}
