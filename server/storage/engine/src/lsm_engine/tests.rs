//! Test hooks that observe the store.

use super::LsmEngine;
use super::manifest::{self, ListedTable, ManifestEntry};
use super::table::TableInfo;
use super::value_files::ValueFileList;

impl LsmEngine {
    pub(crate) fn is_flushing(&self) -> bool {
        self.store.background.flusher.is_running()
    }

    pub(crate) fn known_tables(&self) -> usize {
        self.store.trees().values().map(|version| version.levels.tables().count()).sum()
    }

    pub(crate) fn wait_for_background_work(&self) {
        let work = &self.store.background;
        while [&work.flusher, &work.compactor, &work.filter_builder, &work.cleaner]
            .iter()
            .any(|thread| thread.is_running())
        {
            std::thread::sleep(super::POLL_INTERVAL);
        }
    }
}

#[test]
fn a_manifest_matches_the_documented_bytes() {
    let info = TableInfo {
        id: 6,
        first: "a".into(),
        last: "z".into(),
        entries: 3,
        bytes: 120,
        garbage_bytes: 33,
        has_lost_values: false,
        checksum: [0x11; 16],
        key_list_checksum: [0x22; 16],
    };
    let mut runs = vec![Vec::new(); 7];
    runs[0].push(ListedTable { info, moved_before: Some("m".into()) });
    let values = ValueFileList { next: 5, dead: vec![4], damaged: [(3, "z".into())].into() };
    let entries = [ManifestEntry { id: 2, name: "rows".into(), next_table_id: 7, runs, values }];
    let documented = crate::tests::documented_bytes("The manifest");
    let encoded = manifest::encode(&entries).unwrap();
    assert_eq!(encoded, documented, "{encoded:02x?}");
    assert_eq!(manifest::decode(&documented).unwrap(), entries);
}
