//! Compares the output of the commands for backups and recovery with the files in tests/golden.

use elastickv_admin::backup::reports::{
    BackupReport, BackupView, BackupsReport, DigestSource, DrillReport, RestoreReport, VerifiedBackup,
    VerifyReport,
};
use elastickv_admin::cluster::recover::reports::RecoverReport;
use elastickv_admin::output::amounts::{Decimal, Millis};
use elastickv_proto::v1;
use elastickv_proto::v1::recover_response::{Group, Range, Transaction};
use elastickv_types::Timestamp;

use crate::golden_files::{check, check_report, finished};
use crate::samples::{self, NOW};

const HOUR_MS: u64 = 3_600_000;
const TARGET: &str = "s3://backups/prod";

fn hours_ago(hours: u64) -> u64 {
    Timestamp::from_unix_ms(NOW - hours * HOUR_MS).get()
}

fn backup(id: &str, [from, until]: [u64; 2], kek: &str) -> v1::KnownBackup {
    v1::KnownBackup {
        target: TARGET.to_owned(),
        id: id.to_owned(),
        from: hours_ago(from),
        until: hours_ago(until),
        increments: (from - until) * 240,
        full_bytes: Some(3 << 30),
        increment_bytes: Some((from - until) << 24),
        kek: Some(v1::Kek { provider: "file".into(), key: "/etc/elastickv/kek".into(), version: kek.into() }),
        expires_ms: 0,
        managed: true,
        verified_ms: NOW - 2 * HOUR_MS,
        verified_until: hours_ago(until.max(2)),
        ..Default::default()
    }
}

fn newest() -> v1::KnownBackup {
    backup("20261031T081403.007Z-5f0c2a91", [24, 1], "b9a0478b")
}

/// The KEK was replaced a day ago, and the target has been down for an hour.
pub fn backups() -> BackupsReport {
    let older = backup("20261030T081403.007Z-0d71c3e4", [48, 24], "17c0e2d5");
    let by_hand = backup("20261030T201403.007Z-9a4be017", [36, 36], "17c0e2d5");
    let schedule = v1::BackupSchedule {
        url: TARGET.to_owned(),
        every_ms: 15_000,
        full_every_ms: 24 * HOUR_MS,
        keep_ms: 168 * HOUR_MS,
        max_hold_ms: 4 * HOUR_MS,
        verify_rate: 16 << 20,
    };
    let known = v1::KnownBackups {
        schedule: Some(schedule),
        backups: vec![
            v1::KnownBackup { expires_ms: NOW + 144 * HOUR_MS, ..older },
            v1::KnownBackup { target: "/backup/prod".to_owned(), managed: false, verified_ms: 0, ..by_hand },
            newest(),
        ],
        age_ms: HOUR_MS,
        problems: vec![format!("on n2: cannot list {TARGET}/: the service has answered AccessDenied")],
        ..Default::default()
    };
    BackupsReport::of_cluster(&known, NOW)
}

fn restored(what: &str) -> RestoreReport {
    let restored = v1::Restored {
        of_other_cluster: false,
        backup_id: newest().id,
        at: hours_ago(1),
        commit_ts: hours_ago(0),
        bytes: 3 << 30,
        groups: 4,
        changes: Some(v1::KeyChanges {
            added: 120,
            changed: 7,
            deleted: 3,
            unchanged: 41_078,
            kept_private: 0,
            rows: 260,
        }),
        effects: Vec::new(),
    };
    RestoreReport::of(TARGET, what, &restored)
}

#[test]
fn backups_and_restores() {
    check("backup-list", 0, &finished(None, backups().warnings(), backups()));
    check_report("backup-create", BackupReport(BackupView::from(&newest())));
    let verified = VerifiedBackup {
        backup: BackupView::from(&newest()),
        objects: Decimal(6_288),
        rows: Decimal(41_205),
    };
    check_report("backup-verify", VerifyReport { used_recovery_key: false, backups: vec![verified] });
    let effects = vec!["table orders: the setting TimeToLive is removed".to_owned()];
    check_report("backup-restore", RestoreReport { effects, ..restored("table orders") });
    let drill = DrillReport {
        restore: restored("all data"),
        values: Decimal(41_205),
        digest: "5f0c2a919a4be0170d71c3e4b9a0478b".to_owned(),
        compared_with: Some(DigestSource::Cluster),
        equal: Some(false),
        took_ms: Millis(240_000),
        estimated_ms: Millis(120_000),
    };
    check("backup-drill-differs", 9, &finished(drill.problem(), Vec::new(), drill));
}

#[test]
fn recoveries() {
    let request = v1::RecoverRequest { lost_nodes: vec!["n4".into(), "n5".into()], ..Default::default() };
    let response = v1::RecoverResponse {
        groups: vec![
            Group { group_id: 2, source_node: "n3".into() },
            Group { group_id: 3, source_node: String::new() },
        ],
        ranges: vec![
            Range {
                start: "order/".into(),
                end: "user/".into(),
                group_id: 2,
                complete_up_to: Some(hours_ago(0)),
                newest: hours_ago(0),
                data: Vec::new(),
            },
            Range {
                start: "user/".into(),
                end: "".into(),
                group_id: 3,
                data: vec!["table orders".into(), "the users".into()],
                ..Default::default()
            },
        ],
        transactions: vec![Transaction { id: 7, prepared_at: hours_ago(0), keys: vec!["cart/17".into()] }],
        newest_backup: Some(newest()),
        ..Default::default()
    };
    let planned = RecoverReport::planned(&samples::healthy(), &request, &response);
    check_report("recover-dry-run", planned.clone());
    let restored = Some(restored("the damaged ranges"));
    check_report("recover", RecoverReport { recovered: true, restored, ..planned });
}
