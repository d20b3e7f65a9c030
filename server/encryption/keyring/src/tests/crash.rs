//! Replacing the sidecar is atomic: at any moment, the old or the new sidecar exists and is readable.
//!
//! The test records the file-system calls of a replacement. After each call, it simulates a power loss and loads the
//! sidecar from every possible disk state (see [`elastickv_test_support::simulated_disk`]). Each *control test* omits
//! one kind of sync, to show that the test detects the resulting failure.

use elastickv_test_support::failing_files::ENOSPC;
use elastickv_test_support::simulated_disk::{FileOperation, SimulatedDisk};
use proptest::prelude::*;

use super::*;

/// Returns a different sidecar for each number. The sidecars also differ in length.
fn sidecar(number: u64) -> Sidecar {
    let mut table = table(token(number)).at(number);
    for extra in 0..number % 7 {
        table = table.with(100 + extra as u32, Purpose::Storage, KeyState::Retiring, None);
    }
    table.to_sidecar(settled(number))
}

type LoadResult = Result<Option<Sidecar>, KeyringError>;

fn load(files: SharedFiles) -> LoadResult {
    Node::new(files, 1).try_sidecar()
}

fn save(files: SharedFiles, number: u64) -> Result<DurableSidecar> {
    Node::new(files, 1).file().save(None, sidecar(number))
}

/// Loads the sidecar from each disk state that a power loss could leave. Returns the distinct results.
fn after_power_loss(disk: &SimulatedDisk) -> Vec<LoadResult> {
    assert!(disk.count() <= MAX_STATES, "{} states", disk.count());
    let mut found = Vec::new();
    for loaded in disk.states(MAX_STATES, 1).map(|image| load(image.to_memory())) {
        if !found.contains(&loaded) {
            found.push(loaded);
        }
    }
    found
}

#[test]
fn a_replacement_leaves_the_old_sidecar_or_the_new_one() {
    let (files, call_log) = recording(&DiskImage::empty(ROOT));
    let (mut old, mut states) = (Ok(None), 0);
    for number in [3, 12, 5] {
        let first = call_log.len();
        save(files.clone(), number).unwrap();
        let (last, new) = (call_log.len(), Ok(Some(sidecar(number))));
        for calls in first..=last {
            let disk = call_log.disk_after(calls).unwrap();
            states += disk.states(MAX_STATES, 1).count();
            // Before the first call, only the old sidecar is allowed. After the last call, only the new one is.
            for found in after_power_loss(&disk) {
                let allowed = (found == old && calls < last) || (found == new && calls > first);
                assert!(allowed, "after {calls} calls: {found:?}");
            }
        }
        old = new;
    }
    assert!(states > 70, "only {states} states");
}

fn control(missing: fn(&FileOperation) -> bool) -> Vec<LoadResult> {
    let (files, call_log) = recording(&DiskImage::empty(ROOT));
    save(files.clone(), 3).unwrap();
    save(files, 12).unwrap();
    after_power_loss(&call_log.disk_after_without(call_log.len(), missing).unwrap())
}

#[test]
fn control_without_directory_syncs_the_sidecar_is_lost() {
    let found = control(|op| matches!(op, FileOperation::SyncDir(_)));
    assert!(found.contains(&Ok(None)), "{found:?}");
    let found = control(|op| matches!(op, FileOperation::SyncDir(dir) if dir.ends_with("encryption")));
    assert!(found.contains(&Ok(None)) && found.contains(&Ok(Some(sidecar(3)))), "{found:?}");
}

#[test]
fn control_without_syncing_the_parent_the_directory_is_lost() {
    let found = control(|op| matches!(op, FileOperation::SyncDir(dir) if dir == Path::new(ROOT)));
    assert!(found.contains(&Ok(None)), "{found:?}");
}

#[test]
fn control_without_file_syncs_the_sidecar_is_torn() {
    let found = control(|op| matches!(op, FileOperation::Sync(_)));
    let torn = found.iter().filter(|one| matches!(one, Err(KeyringError::Damaged { .. })));
    assert!(torn.count() >= 3, "{found:?}");
}

/// A process is killed during a replacement, and the next process reads the file. After that read, a power loss must
/// not change the content.
#[test]
fn a_sidecar_that_was_read_survives_a_power_loss() {
    let mut ambiguous = 0;
    for calls in 0.. {
        let (files, call_log) = recording(&DiskImage::empty(ROOT));
        save(files.clone(), 3).unwrap();
        let saved = save(crash_after(calls, files.clone()), 12);
        let killed = call_log.len();
        let read = load(files);
        let found = after_power_loss(&call_log.disk_after(call_log.len()).unwrap());
        assert_eq!(found, [read], "killed after {calls} calls");
        // Control check: without the reader's sync, a power loss could have had several different results.
        ambiguous += u64::from(after_power_loss(&call_log.disk_after(killed).unwrap()).len() > 1);
        if saved.is_ok() {
            break;
        }
    }
    assert!(ambiguous > 0, "the sync on read was never needed");
}

/// A leftover temporary file must not affect the mode or the content of the sidecar.
#[test]
fn only_the_owner_can_access_the_sidecar_file() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let node = Node { root: dir.path().into(), ..Node::new(elastickv_sys::files::SystemFiles::shared(), 1) };
    node.file().probe().unwrap();
    let stale = node.sidecar_path().with_added_extension("tmp");
    std::fs::write(&stale, "a stale file that is longer than any sidecar".repeat(100)).unwrap();
    std::fs::set_permissions(&stale, std::fs::Permissions::from_mode(0o666)).unwrap();
    node.file().save(None, sidecar(3)).unwrap();
    assert_eq!(node.sidecar(), sidecar(3));
    let mode = std::fs::metadata(node.sidecar_path()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let names: Vec<_> = std::fs::read_dir(dir.path().join("encryption")).unwrap().collect();
    assert_eq!(names.len(), 1, "{names:?}");
}

#[test]
fn a_file_system_without_directory_syncs_is_refused() {
    let (files, failures) = FailingFiles::over(MemoryFiles::shared());
    let probe = || Node::new(files.clone(), 1).file().probe();
    probe().unwrap();
    failures.add(FailureRule::once(FileCall::SyncDir, EIO).on("encryption"));
    assert!(matches!(probe(), Err(KeyringError::UnsupportedFilesystem { .. })));
    failures.add(FailureRule::once(FileCall::Write, ENOSPC));
    assert!(matches!(probe(), Err(KeyringError::Io { .. })), "a full disk is not an unsupported file system");
    probe().unwrap();
    assert!(load(files).unwrap().is_none(), "probing leaves no sidecar");
}

proptest! {
    #![proptest_config(cases(150, 3000))]

    #[test]
    fn repeated_power_losses_leave_one_of_the_last_two_sidecars(
        losses in prop::collection::vec((0..9_u64, any::<u64>()), 1..6),
    ) {
        let mut image = DiskImage::empty(ROOT);
        let mut current = None;
        for (number, (calls, seed)) in (1..).zip(losses) {
            let (files, call_log) = recording(&image);
            let saved = save(crash_after(calls, files), number).is_ok();
            let disk = call_log.disk_after(call_log.len()).unwrap();
            let states: Vec<_> = disk.states(64, seed).collect();
            image = states[(seed % states.len() as u64) as usize].clone();
            let found = load(image.to_memory()).unwrap();
            let old = !saved && found == current.map(sidecar);
            prop_assert!(old || found == Some(sidecar(number)), "{:?}", found);
            current = if old { current } else { Some(number) };
        }
    }
}
