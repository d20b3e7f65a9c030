//! Interrupts the creation of a backup after each file operation, and tests the disk states after a power failure.

use super::*;
use crate::backup::{Manifest, manifest};

const ROOT: &str = "/backups";

fn target() -> PathBuf {
    Path::new(ROOT).join("nightly")
}

fn record_backup(source: &Source) -> Arc<CallLog> {
    let empty = DiskImage::empty(ROOT);
    let (files, call_log) = RecordingFiles::over(empty.to_memory(), empty).unwrap();
    source.fill(UnfinishedBackup::create(files, &target(), source.plan()).unwrap()).unwrap();
    call_log
}

/// Resumes or starts the backup, as an operator would.
fn resume_or_restart(source: &Source, image: &DiskImage) -> VerifiedBackup {
    let (_temp, relocate) = write_image(image, Path::new(ROOT));
    let (files, dir) = (SystemFiles::shared(), relocate(&target()));
    let begin = || UnfinishedBackup::create(files.clone(), &dir, source.plan()).unwrap();
    match UnfinishedBackup::exists(&*files, &dir) {
        Ok(true) => {
            let partial = UnfinishedBackup::resume(files.clone(), &dir).unwrap().unwrap_or_else(begin);
            source.fill(partial).unwrap();
        }
        Ok(false) => source.fill(begin()).unwrap(),
        Err(BackupError::Exists { .. }) => {}
        Err(other) => panic!("{other}"),
    }
    verify(files, &dir).unwrap()
}

#[tokio::test]
async fn an_interrupted_backup_is_complete_or_can_be_resumed() {
    let source = Source::new().await;
    let call_log = record_backup(&source);
    let (mut complete, mut unfinished) = (0, 0);
    for calls in 0..=call_log.len() {
        let disk = call_log.disk_after(calls).unwrap();
        for (number, image) in disk.states(max_states(), calls as u64).enumerate() {
            let has_final_name = image.files().keys().any(|path| path.starts_with(target()));
            (complete, unfinished) =
                (complete + u32::from(has_final_name), unfinished + u32::from(!has_final_name));
            assert!(has_final_name || calls < call_log.len(), "acknowledged but lost");
            if has_final_name {
                let verified = verify(image.to_memory(), &target()).unwrap();
                assert_eq!(verified.counts.rows, ROWS, "after {calls} calls");
            }
            if number < 3 {
                assert_eq!(resume_or_restart(&source, &image).counts.rows, ROWS, "after {calls} calls");
            }
        }
    }
    assert!(complete > 5 && unfinished > 60, "{complete} whole, {unfinished} unfinished");
}

/// Control test: if the files are not synced, a backup can have its final name and still be incomplete.
#[tokio::test]
async fn control_without_syncs_a_finished_backup_is_torn() {
    let source = Source::new().await;
    let call_log = record_backup(&source);
    let disk =
        call_log.disk_after_without(call_log.len(), |op| matches!(op, FileOperation::Sync(_))).unwrap();
    let torn = disk.states(64, 1).filter(|image| verify(image.to_memory(), &target()).is_err());
    assert!(torn.count() > 10);
}

#[tokio::test]
async fn an_unrelated_directory_is_not_replaced() {
    let source = Source::new().await;
    let (files, dir) = (SystemFiles::shared(), source.dir.path().join("mine"));
    let resumed = |files| UnfinishedBackup::resume(files, &dir).map(|partial| partial.is_some());
    assert!(matches!(resumed(files.clone()), Err(BackupError::NothingToResume { .. })));
    let partial_dir = source.dir.path().join("mine.partial");
    fs::create_dir(&partial_dir).unwrap();
    assert!(!resumed(files.clone()).unwrap(), "an empty directory has no plan to resume");
    fs::write(partial_dir.join("letter"), "dear").unwrap();
    assert!(matches!(resumed(files.clone()), Err(BackupError::NothingToResume { .. })));
    fs::remove_file(partial_dir.join("letter")).unwrap();
    source.fill(UnfinishedBackup::create(files.clone(), &dir, source.plan()).unwrap()).unwrap();
    let begun = UnfinishedBackup::exists(&*files, &dir);
    assert!(matches!(begun, Err(BackupError::Exists { .. })));
    assert_eq!(Manifest::read(&*files, &dir).unwrap().groups[0].rows, ROWS);
    assert!(dir.join(manifest::FILE).exists() && !dir.join("PLAN.json").exists());
}
