use std::fs;
use std::sync::mpsc;

use elastickv_crypto::KeyMaterial;
use elastickv_log::{Log, LogEntry, LogError, LogOptions};
use elastickv_sys::files::{SystemFiles, is_damage};
use elastickv_sys::random::SystemRandom;
use elastickv_types::{LogId, LogIndex, Purpose, Term};

use super::pages::CONTENT_BYTES;
use super::*;

const TABLE: &str = "groups/1/state/table";
const LOG: &str = "groups/1/log";
const LABEL: &[u8] = b"label";
const PAGE_BYTES: usize = 4096;

struct Disk {
    dir: tempfile::TempDir,
    keys: Arc<FileKeys>,
    files: SharedFiles,
}

fn key(id: u8) -> KeyId {
    KeyId::from_u32(id.into()).unwrap()
}

fn content(bytes: usize) -> Vec<u8> {
    b"a readable name ".iter().copied().cycle().take(bytes).collect()
}

fn is_readable(stored: &[u8]) -> bool {
    stored.windows(8).any(|window| window == b"readable")
}

impl Disk {
    fn without_keys() -> Self {
        let (dir, keys) = (tempfile::tempdir().unwrap(), Arc::<FileKeys>::default());
        for group in ["groups/1/state", "groups/2/state"] {
            fs::create_dir_all(dir.path().join(group)).unwrap();
        }
        let files = Self::files_of(1, dir.path(), &keys);
        Self { dir, keys, files }
    }

    fn new() -> Self {
        let disk = Self::without_keys();
        disk.load_keys(&[1]);
        disk
    }

    fn files_of(store: u8, dir: &Path, keys: &Arc<FileKeys>) -> SharedFiles {
        let store = StoreId::from_bytes([store; 16]);
        EncryptedFiles::shared(SystemFiles::shared(), dir, store, keys.clone(), SystemRandom::shared())
    }

    /// The last key encrypts.
    fn load_keys(&self, ids: &[u8]) {
        let secret =
            |id: u8| KeyMaterial::generate(key(id), Purpose::Storage, |bytes| bytes.fill(id)).file_secret();
        self.keys.load(ids.iter().map(|id| (key(*id), secret(*id))).collect(), key(*ids.last().unwrap()));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the bytes on the disk.
    fn write(&self, name: &str, content: &[u8], bytes_per_call: usize) -> Vec<u8> {
        let file = self.files.overwrite(&self.path(name), LABEL).unwrap();
        for (offset, part) in (0..).step_by(bytes_per_call).zip(content.chunks(bytes_per_call)) {
            file.write_all_at(part, offset).unwrap();
        }
        file.set_len(content.len() as u64).unwrap();
        fs::read(self.path(name)).unwrap()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        read(&self.files, &self.path(name), LABEL)
    }

    fn is_damaged(&self, name: &str) -> bool {
        self.read(name).is_err_and(|error| is_damage(&error))
    }

    fn log(&self) -> Result<Log, LogError> {
        Log::open(self.files.clone(), &self.path(LOG), GroupId::CONTROL, LogOptions::default())
    }

    /// Returns the path of the last segment.
    fn append(&self, index: u64) -> PathBuf {
        let (log, (done, wait)) = (self.log().unwrap(), mpsc::channel());
        let entry = LogEntry::new(LogId::new(Term::new(1), LogIndex::new(index)), content(100));
        log.append(vec![entry], Box::new(move |result| done.send(result).unwrap())).unwrap();
        wait.recv().unwrap().unwrap();
        let segment = log.current_file().unwrap();
        log.close().unwrap();
        segment
    }
}

fn read(files: &SharedFiles, path: &Path, label: &[u8]) -> io::Result<Vec<u8>> {
    let file = files.open_labelled(path, OpenMode::Read, label)?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_exact_at(&mut bytes, 0).map(|()| bytes)
}

#[test]
fn any_part_of_a_file_is_read_as_it_was_written() {
    let disk = Disk::new();
    for bytes in [300 * CONTENT_BYTES + 5, 2 * CONTENT_BYTES, CONTENT_BYTES + 1, CONTENT_BYTES - 1, 1] {
        for bytes_per_call in [1000, CONTENT_BYTES, bytes] {
            let content = content(bytes);
            assert!(!is_readable(&disk.write(TABLE, &content, bytes_per_call)));
            assert_eq!(disk.read(TABLE).unwrap(), content);
            let file = disk.files.open_labelled(&disk.path(TABLE), OpenMode::Read, LABEL).unwrap();
            let mut part = vec![0; bytes / 2];
            file.read_exact_at(&mut part, bytes as u64 / 3).unwrap();
            assert_eq!(part, content[bytes / 3..][..bytes / 2]);
        }
    }
}

#[test]
fn each_changed_byte_destroys_its_page_and_no_other() {
    let (disk, content) = (Disk::new(), content(CONTENT_BYTES + 100));
    let stored = disk.write(TABLE, &content, 1000);
    for at in (0..40).chain(PAGE_BYTES - 40..stored.len()) {
        let mut changed = stored.clone();
        changed[at] ^= 1;
        fs::write(disk.path(TABLE), changed).unwrap();
        assert!(disk.is_damaged(TABLE), "byte {at}");
        let mut expected = content.clone();
        expected.chunks_mut(CONTENT_BYTES).nth(at / PAGE_BYTES).unwrap().fill(0);
        assert_eq!(disk.files.read_what_is_left(&disk.path(TABLE), LABEL).unwrap(), expected, "byte {at}");
    }
}

#[test]
fn a_page_is_authentic_only_at_its_place_in_its_file() {
    let (disk, content) = (Disk::new(), content(2 * CONTENT_BYTES));
    let (earlier, stored) = (disk.write(TABLE, &content, 1000), disk.write(TABLE, &content, 1000));
    let (first, second) = stored.split_at(PAGE_BYTES);
    for forged in [[second, first], [first, first], [first, &earlier[PAGE_BYTES..]]] {
        fs::write(disk.path(TABLE), forged.concat()).unwrap();
        assert!(disk.is_damaged(TABLE));
    }
}

#[test]
fn a_file_belongs_to_one_node_one_group_and_one_label() {
    let disk = Disk::new();
    let stored = disk.write(TABLE, &content(100), 100);
    fs::write(disk.path("groups/2/state/table"), stored).unwrap();
    assert!(disk.is_damaged("groups/2/state/table"));
    assert!(read(&disk.files, &disk.path(TABLE), b"another label").is_err());
    assert!(read(&Disk::files_of(2, disk.dir.path(), &disk.keys), &disk.path(TABLE), LABEL).is_err());
    assert!(disk.read(TABLE).is_ok());
}

#[test]
fn a_key_that_is_not_unwrapped_is_no_damage() {
    let disk = Disk::new();
    disk.write(TABLE, &content(100), 100);
    disk.load_keys(&[1, 2]);
    assert!(disk.read(TABLE).is_ok());
    let mut secrets = disk.keys.secrets();
    secrets.insert(key(1), None);
    disk.keys.load(secrets, key(2));
    assert!(disk.read(TABLE).is_err() && !disk.is_damaged(TABLE));
    disk.load_keys(&[2]);
    assert!(disk.is_damaged(TABLE), "the key is retired");
}

#[test]
fn old_files_are_accepted_until_all_files_are_encrypted() {
    let disk = Disk::without_keys();
    assert!(is_readable(&disk.write(TABLE, &content(100), 100)));
    disk.append(0);
    disk.load_keys(&[1]);
    disk.append(1);
    assert!(disk.read(TABLE).is_ok());
    let entries = disk.log().unwrap().read(LogIndex::new(0), LogIndex::new(2), usize::MAX).unwrap();
    assert!(entries.len() == 2 && entries.iter().all(|entry| entry.payload == content(100)));
    disk.keys.refuse_plaintext();
    assert!(disk.is_damaged(TABLE));
    assert!(disk.log().unwrap_err().damaged_file().is_some());
}

#[test]
fn the_copy_of_an_old_file_is_as_suspect_as_that_file_until_a_member_confirms_it() {
    const COPY: &str = "groups/1/state/copy";
    for is_confirmed in [false, true] {
        let disk = Disk::without_keys();
        disk.write(TABLE, &content(100), 100);
        disk.load_keys(&[1]);
        let old = disk.read(TABLE).unwrap();
        if is_confirmed {
            disk.keys.confirm_plaintext();
        }
        assert!(!is_readable(&disk.write(COPY, &old, 100)));
        assert_eq!(
            disk.files.encryption().unwrap().key_of(&disk.path(COPY)).unwrap().is_some(),
            is_confirmed
        );

        let keys = Arc::<FileKeys>::default();
        let restarted = Disk { files: Disk::files_of(1, disk.dir.path(), &keys), keys, dir: disk.dir };
        restarted.load_keys(&[1]);
        assert_eq!(restarted.read(COPY).unwrap(), old);
        assert_eq!(restarted.keys.has_unconfirmed_plaintext(), !is_confirmed);
        restarted.keys.refuse_plaintext();
        assert_eq!(restarted.is_damaged(COPY), !is_confirmed);
    }
}

#[test]
fn a_changed_record_with_correct_checksums_is_damage() {
    const HEADER_BYTES: usize = 64;
    const FRAME_BYTES: usize = 32;
    let disk = Disk::new();
    let segment = disk.append(0);
    let stored = fs::read(&segment).unwrap();
    assert!(!is_readable(&stored));
    assert!(is_readable(&elastickv_log::decrypted_records(&*disk.files, &segment).unwrap()));
    let (mut at, mut records) = (HEADER_BYTES, 0);
    while stored[at..][..FRAME_BYTES] != [0; FRAME_BYTES] {
        let body_bytes = u32::from_be_bytes(stored[at + 24..][..4].try_into().unwrap()) as usize;
        let mut forged = stored.clone();
        let (frame, body) = forged[at..][..FRAME_BYTES + body_bytes].split_at_mut(FRAME_BYTES);
        body[body_bytes / 2] ^= 1;
        frame[28..].copy_from_slice(&elastickv_crc::crc32c(body).to_be_bytes());
        let checksum = elastickv_crc::crc32c(&frame[4..]);
        frame[..4].copy_from_slice(&checksum.to_be_bytes());
        fs::write(&segment, forged).unwrap();
        let error = disk.log().unwrap_err().to_string();
        assert!(error.contains("not authentic"), "{error}");
        at += FRAME_BYTES + body_bytes.next_multiple_of(8);
        records += 1;
    }
    assert!(records >= 2);
}
