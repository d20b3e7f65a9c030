//! Misuse of keys and nonces must not compile.
//!
//! This test calls `rustc` with the library that cargo has built already. It does not use the crate `trybuild`, which
//! would rebuild all dependencies and take more than a minute.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "this is a test"
)]

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Each test case becomes the body of the function `case`. `any()` returns a value of any required type.
const PRELUDE: &str = "
    use elastickv_crypto::*;
    fn any<T>() -> T { loop {} }
    fn case(
        storage: Dek<Storage>, raft: Dek<Raft>, material: KeyMaterial, kek: WrappingKey,
        storage_nonce: FreshNonce<Storage>, nonce: FreshNonce<Raft>, row: RowContext<'_>, entry: EntryContext,
    )";

const CORRECT_USE: &str = "
    raft.encrypt(nonce, entry, any(), |_| ());
    raft.decrypt(entry, any(), any());
    storage.encrypt(storage_nonce, row, any(), any());";

/// Wrong code, and the error that it must cause.
const MISUSE: &[(&str, &str)] = &[
    ("storage.clone();", "no method named `clone`"),
    ("material.clone();", "no method named `clone`"),
    ("kek.clone();", "no method named `clone`"),
    ("nonce.clone();", "no method named `clone`"),
    (r#"println!("{storage:?}");"#, "doesn't implement `Debug`"),
    (r#"println!("{material:?}");"#, "doesn't implement `Debug`"),
    (r#"println!("{kek:?}");"#, "doesn't implement `Debug`"),
    ("storage.to_string();", "Display"),
    ("material.to_string();", "Display"),
    ("kek.to_string();", "Display"),
    ("storage.aead;", "is private"),
    ("material.secret;", "is private"),
    ("material.secret();", "is private"),
    ("kek.aead;", "is private"),
    ("FreshNonce::<Raft> { key: any(), bytes: any(), usage: any() };", "`key`, `bytes` and `usage` of"),
    (
        "raft.encrypt(nonce, entry, any(), |_| ()); raft.encrypt(nonce, entry, any(), |_| ());",
        "moved value: `nonce`",
    ),
    ("raft.encrypt(storage_nonce, entry, any(), |_| ());", "mismatched types"),
    ("raft.decrypt(row, any(), any());", "mismatched types"),
    ("storage.encrypt(storage_nonce, entry, any(), any());", "mismatched types"),
    ("enum Both {} impl Usage for Both {}", "Sealed"),
];

#[test]
fn misuse_does_not_compile() {
    assert_eq!(compile(CORRECT_USE), Ok(()));
    for (code, expected) in MISUSE {
        let errors = compile(code).expect_err(code);
        assert!(errors.contains(expected), "{code}\n{errors}");
    }
}

fn compile(body: &str) -> Result<(), String> {
    let outputs = output_directories();
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or("rustc".into()))
        .args(["-", "--edition=2024", "--crate-type=lib", "--emit=metadata", "--error-format=short"])
        .args(["--cap-lints=allow", "--out-dir", env!("CARGO_TARGET_TMPDIR")])
        .args(outputs.iter().map(|output| format!("-Ldependency={}", output.display())))
        .arg(format!("--extern=elastickv_crypto={}", newest_build(&outputs).display()))
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    write!(rustc.stdin.take().unwrap(), "{PRELUDE} {{ {body} }}").unwrap();
    let output = rustc.wait_with_output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

fn entries(directory: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    directory.as_ref().read_dir().into_iter().flatten().map(|entry| entry.unwrap().path())
}

/// Cargo writes each library, and also this test, to `build/PACKAGE/HASH/out`.
fn output_directories() -> Vec<PathBuf> {
    let executable = std::env::current_exe().unwrap();
    let build = executable.ancestors().nth(4).unwrap();
    entries(build).flat_map(entries).map(|unit| unit.join("out")).collect()
}

/// Finds the metadata of the newest build of this crate. Cargo keeps one build for each set of features.
fn newest_build(outputs: &[PathBuf]) -> PathBuf {
    let files = outputs.iter().flat_map(entries);
    let builds = files.filter(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("libelastickv_crypto-") && name.ends_with(".rlib")
    });
    builds.max_by_key(|path| path.metadata().unwrap().modified().unwrap()).unwrap().with_extension("rmeta")
}
