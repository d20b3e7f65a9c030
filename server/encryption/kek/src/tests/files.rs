//! Tests which files are accepted as key files.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use elastickv_sys::private_files::{FileMetadata, FileType};
use tempfile::{TempDir, tempdir};

use super::*;

fn key_file(dir: &TempDir, name: &str, bytes: &[u8], mode: u32) -> PathBuf {
    let path = dir.path().join(name);
    fs::write(&path, bytes).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    path
}

fn open(path: &Path) -> Result<Kek> {
    Kek::open(&KekUri::File(path.to_owned()), random())
}

fn reason(path: &Path) -> InvalidKeyFile {
    match open(path) {
        Err(KekError::File { reason, .. }) => reason,
        other => panic!("{}: {other:?}", path.display()),
    }
}

#[test]
fn a_valid_key_file_is_accepted() {
    let dir = tempdir().unwrap();
    for mode in [0o600, 0o400] {
        let label = open(&key_file(&dir, "kek.bin", &[7; 32], mode)).unwrap().label();
        assert_eq!((&label.provider[..], &label.key[..], label.version.len()), ("file", "kek.bin", 8));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn special_files_are_refused_without_blocking() {
    use rustix::fs::{CWD, Mode, mknodat};

    let dir = tempdir().unwrap();
    let pipe = dir.path().join("pipe");
    mknodat(CWD, &pipe, rustix::fs::FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
    assert_eq!(reason(&pipe), InvalidKeyFile::Pipe);
    assert_eq!(reason(dir.path()), InvalidKeyFile::Directory);
    for device in ["/dev/zero", "/dev/null", "/dev/urandom"] {
        assert_eq!(reason(Path::new(device)), InvalidKeyFile::Device);
    }
    let socket = dir.path().join("socket");
    let _listening = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    assert!(matches!(open(&socket), Err(KekError::Io { .. })));
}

#[test]
fn a_wrong_length_is_refused_without_reading_more() {
    let dir = tempdir().unwrap();
    for len in [0, 1, 31, 33, 64] {
        let expected = InvalidKeyFile::Length { len: len as u64 };
        assert_eq!(reason(&key_file(&dir, "kek", &vec![7; len], 0o600)), expected);
    }
    let huge = key_file(&dir, "huge", b"", 0o600);
    fs::File::options().write(true).open(&huge).unwrap().set_len(1 << 40).unwrap();
    assert_eq!(reason(&huge), InvalidKeyFile::Length { len: 1 << 40 });
    // Files in `/proc` report a length of zero, although they have content.
    #[cfg(target_os = "linux")]
    assert!(matches!(open(Path::new("/proc/self/environ")), Err(KekError::File { .. })));
}

#[test]
fn a_file_that_other_users_can_access_is_refused() {
    let dir = tempdir().unwrap();
    for mode in [0o640, 0o620, 0o610, 0o604, 0o602, 0o601, 0o644, 0o660, 0o666, 0o777, 0o440] {
        assert_eq!(reason(&key_file(&dir, "kek", &[7; 32], mode)), InvalidKeyFile::Mode { mode });
    }
}

#[test]
fn a_file_of_another_user_is_refused() {
    let check = |owner, mode, user, is_credential| {
        file::check_metadata(FileMetadata { kind: FileType::File, mode, owner, len: 32 }, user, is_credential)
    };
    assert_eq!(check(1000, 0o600, 1000, false), Ok(()));
    assert_eq!(check(0, 0o600, 1000, false), Ok(()));
    for user in [1001, 0] {
        assert_eq!(
            check(1000, 0o600, user, false),
            Err(InvalidKeyFile::Owner { owner: 1000, expected: user })
        );
    }
    // A systemd credential is owned by root. An access control list lets one user read it, and that list sets the group
    // read bit in the mode.
    assert_eq!(check(0, 0o440, 1000, true), Ok(()));
    assert_eq!(check(0, 0o440, 1000, false), Err(InvalidKeyFile::Mode { mode: 0o440 }));
    for (owner, mode) in [(0, 0o444), (0, 0o460), (0, 0o450), (0, 0o441), (1000, 0o440)] {
        assert_eq!(check(owner, mode, 1000, true), Err(InvalidKeyFile::Mode { mode }));
    }
}

#[test]
#[ignore = "gate: needs root"]
fn the_file_of_another_user_is_refused() {
    let dir = tempdir().unwrap();
    let path = key_file(&dir, "kek", &[7; 32], 0o600);
    std::os::unix::fs::chown(&path, Some(12345), None).unwrap();
    assert!(matches!(reason(&path), InvalidKeyFile::Owner { owner: 12345, .. }));
}

#[test]
fn symlinks_are_followed_and_their_targets_checked() {
    let dir = tempdir().unwrap();
    key_file(&dir, "good", &[7; 32], 0o600);
    key_file(&dir, "loose", &[7; 32], 0o644);
    for (name, target) in [("a", "good"), ("b", "loose"), ("c", "/dev/zero"), ("d", "nothing"), ("e", "e")] {
        symlink(target, dir.path().join(name)).unwrap();
    }
    assert!(open(&dir.path().join("a")).is_ok());
    assert_eq!(reason(&dir.path().join("b")), InvalidKeyFile::Mode { mode: 0o644 });
    assert_eq!(reason(&dir.path().join("c")), InvalidKeyFile::Device);
    for name in ["d", "e"] {
        assert!(matches!(open(&dir.path().join(name)), Err(KekError::Io { .. })), "{name}");
    }
}

#[test]
fn an_all_zero_key_is_refused() {
    assert_eq!(reason(&key_file(&tempdir().unwrap(), "kek", &[0; 32], 0o600)), InvalidKeyFile::Zero);
}

#[test]
fn a_missing_file_is_a_permanent_error() {
    let missing = open(&tempdir().unwrap().path().join("kek")).unwrap_err();
    assert!(matches!(missing, KekError::Io { kind: std::io::ErrorKind::NotFound, .. }));
    assert!(!missing.is_transient());
}

#[test]
fn a_generated_key_is_valid_and_never_overwritten() {
    let dir = tempdir().unwrap();
    let path = dir.path().join("kek.bin");
    file::generate(&path, &*random()).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o600);
    let (first, bytes) = (open(&path).unwrap().label(), fs::read(&path).unwrap());
    let again = file::generate(&path, &*SeededRandom::shared(8)).unwrap_err();
    assert!(matches!(again, KekError::Io { kind: std::io::ErrorKind::AlreadyExists, .. }), "{again}");
    assert_eq!((open(&path).unwrap().label(), fs::read(&path).unwrap()), (first, bytes));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}
