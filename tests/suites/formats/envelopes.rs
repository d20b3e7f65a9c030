//! Checks the envelope format against a Python script that was written from the format documentation.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use elastickv_crypto::{
    Dek, EntryContext, KeyMaterial, NonceSalt, NonceSource, ROW_HEADER_BYTES, Raft, RowContext, Storage,
    Usage, WrapContext, WrappingKey,
};
use elastickv_tests::{process, python, workspace};
use elastickv_types::{ClusterId, FullNodeId, GroupId, KeyId, LocalEpoch, Purpose, WrappedKey};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct Hex(#[serde(with = "hex::serde")] Vec<u8>);

#[derive(Default, Serialize, Deserialize)]
struct TestVectors {
    rows: Vec<RowVector>,
    entries: Vec<EntryVector>,
    wrapped: Vec<WrappedKeyVector>,
}

#[derive(Serialize, Deserialize)]
struct RowVector {
    key: Hex,
    key_id: u32,
    row_key: Hex,
    row: Hex,
    value: Hex,
}

#[derive(Serialize, Deserialize)]
struct EntryVector {
    key: Hex,
    key_id: u32,
    group: u64,
    envelope: Hex,
    command: Hex,
}

#[derive(Serialize, Deserialize)]
struct WrappedKeyVector {
    kek: Hex,
    cluster: Hex,
    key_id: u32,
    purpose: Purpose,
    wrapped: Hex,
    key: Hex,
    commitment: Hex,
}

fn material(bytes: &Hex, id: u32, purpose: Purpose) -> Result<KeyMaterial> {
    let id = KeyId::from_u32(id).context("key 0")?;
    Ok(KeyMaterial::generate(id, purpose, |secret| secret.copy_from_slice(&bytes.0)))
}

fn dek<U: Usage>(bytes: &Hex, id: u32) -> Result<Dek<U>> {
    Ok(Dek::new(material(bytes, id, U::PURPOSE)?)?)
}

fn nonces<U: Usage>(dek: &Dek<U>) -> NonceSource<U> {
    NonceSource::new(dek, FullNodeId::of_name("n1").short(), LocalEpoch::new(3), NonceSalt::new(0x5a17))
}

fn wrapping_key(bytes: &Hex) -> Result<WrappingKey> {
    WrappingKey::load(|key| {
        *key = bytes.0[..].try_into().context("a KEK with a wrong length")?;
        Ok(())
    })
}

fn key_bytes(number: usize) -> Hex {
    Hex((0..32).map(|at| (at * 7 + number * 31 + 1) as u8).collect())
}

/// Returns two values for each length. Only one of the two is compressible.
fn values() -> Vec<Vec<u8>> {
    let lengths = [0, 1, 15, 16, 17, 63, 64, 65, 1000, 4096, 70_000];
    let mixed = |len: usize| (0..len).map(|at| (at * at * 31 / 7) as u8).collect::<Vec<u8>>();
    let repeating = |len: usize| b"some words that come again ".iter().copied().cycle().take(len).collect();
    lengths.into_iter().flat_map(|len| [mixed(len), repeating(len)]).collect()
}

fn encrypt_row(number: usize, value: &[u8]) -> Result<RowVector> {
    let (key, key_id) = (key_bytes(number), 0x0100_0000 + number as u32);
    let dek = dek::<Storage>(&key, key_id)?;
    let mut header = [0; ROW_HEADER_BYTES];
    header[0] = 0b010 | (number & 1) as u8;
    header[8] = number as u8;
    let row_key = vec![b'k'; 11 + number * 13];
    let mut row = BytesMut::from(&header[..]);
    let context = RowContext { header: &header, row_key: &row_key };
    dek.encrypt(nonces(&dek).next()?, context, value, &mut row)?;
    Ok(RowVector { key, key_id, row_key: Hex(row_key), row: Hex(row.to_vec()), value: Hex(value.to_vec()) })
}

fn encrypt_entry(number: usize, command: &[u8]) -> Result<EntryVector> {
    let (key, key_id, group) = (key_bytes(number), 0xf000_0000 + number as u32, 1 + number as u64);
    let dek = dek::<Raft>(&key, key_id)?;
    let context = EntryContext { group: GroupId::from_u64(group).context("group 0")? };
    let mut envelope = BytesMut::new();
    dek.encrypt(nonces(&dek).next()?, context, &mut envelope, |out| out.extend_from_slice(command))?;
    Ok(EntryVector { key, key_id, group, envelope: Hex(envelope.to_vec()), command: Hex(command.to_vec()) })
}

fn wrap_key(number: usize) -> Result<WrappedKeyVector> {
    let (kek, key, key_id) = (key_bytes(100 + number), key_bytes(number), 1 + number as u32);
    let (cluster, purpose) = ([number as u8; 16], Purpose::ALL[number % 2]);
    let dek_material = material(&key, key_id, purpose)?;
    let wrapped = wrapping_key(&kek)?
        .wrap(ClusterId::from_bytes(cluster), &dek_material, |nonce| nonce.fill(number as u8));
    let commitment = Hex(dek_material.commitment().as_bytes().to_vec());
    let (cluster, wrapped) = (Hex(cluster.to_vec()), Hex(wrapped.as_bytes().to_vec()));
    Ok(WrappedKeyVector { kek, cluster, key_id, purpose, wrapped, key, commitment })
}

fn encrypt_vectors() -> Result<TestVectors> {
    let mut vectors = TestVectors::default();
    for (number, value) in values().iter().enumerate() {
        vectors.rows.push(encrypt_row(number, value)?);
        vectors.entries.push(encrypt_entry(number, value)?);
    }
    vectors.wrapped = (0..8).map(wrap_key).collect::<Result<_>>()?;
    Ok(vectors)
}

fn check_row(row: &RowVector) -> Result<()> {
    let (header, envelope) = row.row.0.split_first_chunk().context("a row without a header")?;
    let context = RowContext { header, row_key: &row.row_key.0 };
    let mut plaintext = BytesMut::new();
    dek::<Storage>(&row.key, row.key_id)?.decrypt(context, envelope, &mut plaintext)?;
    ensure!(plaintext == row.value.0, "the row has another value");
    Ok(())
}

fn check_entry(entry: &EntryVector) -> Result<()> {
    let context = EntryContext { group: GroupId::from_u64(entry.group).context("group 0")? };
    let mut decrypted = BytesMut::new();
    dek::<Raft>(&entry.key, entry.key_id)?.decrypt(context, &entry.envelope.0, &mut decrypted)?;
    ensure!(decrypted == entry.command.0, "the entry has another command");
    Ok(())
}

fn check_wrapped_key(vector: &WrappedKeyVector) -> Result<()> {
    let cluster = ClusterId::from_slice(&vector.cluster.0).context("a cluster id with a wrong length")?;
    let key = KeyId::from_u32(vector.key_id).context("key 0")?;
    let context = WrapContext { cluster, key, purpose: vector.purpose };
    let wrapped = WrappedKey::new(vector.wrapped.0.clone().into()).context("an empty wrapped key")?;
    let dek_material = wrapping_key(&vector.kek)?.unwrap(context, &wrapped)?;
    ensure!(dek_material.commitment().as_bytes()[..] == vector.commitment.0, "wrong commitment");
    let expected = material(&vector.key, vector.key_id, vector.purpose)?;
    ensure!(dek_material.commitment() == expected.commitment(), "wrong key");
    Ok(())
}

fn run(interpreter: &Path, action: &str, file: &Path) -> Result<String> {
    let script = workspace::root().join("tests/python/envelopes.py");
    process::run(Command::new(interpreter).arg(script).arg(action).arg(file))
}

/// Let the script decrypt the vectors, and return its output.
fn decrypt_in_python(interpreter: &Path, vectors: &TestVectors) -> Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, serde_json::to_vec(vectors)?)?;
    run(interpreter, "decrypt", file.path())
}

#[test]
#[ignore = "gate: needs Python"]
fn python_decrypts_what_rust_encrypts() -> Result<()> {
    let interpreter = python::environment()?;
    let vectors = encrypt_vectors()?;
    let compressed = vectors.rows.iter().filter(|row| row.row.0[ROW_HEADER_BYTES + 1] == 1).count();
    let output = decrypt_in_python(&interpreter, &vectors)?;
    ensure!(output.contains("'rows': 22, 'entries': 22, 'wrapped': 8"), "{output}");
    ensure!(compressed > 3 && output.contains(&format!("{compressed} of the rows compressed")), "{output}");
    Ok(())
}

/// Control: modified data must be detected. This proves that the script checks the vectors.
#[test]
#[ignore = "gate: needs Python"]
fn python_rejects_modified_data() -> Result<()> {
    let interpreter = python::environment()?;
    let changes: [fn(&mut TestVectors); 4] = [
        |vectors| vectors.rows[5].row.0[0] ^= 1,
        |vectors| vectors.entries[5].envelope.0[20] ^= 1,
        |vectors| vectors.wrapped[5].wrapped.0[20] ^= 1,
        |vectors| vectors.wrapped[5].commitment.0[20] ^= 1,
    ];
    for change in changes {
        let mut vectors = encrypt_vectors()?;
        change(&mut vectors);
        ensure!(decrypt_in_python(&interpreter, &vectors).is_err());
    }
    Ok(())
}

#[test]
#[ignore = "gate: needs Python"]
fn rust_decrypts_what_python_encrypts() -> Result<()> {
    let interpreter = python::environment()?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("theirs.json");
    run(&interpreter, "encrypt", &file)?;
    let vectors: TestVectors = serde_json::from_slice(&fs::read(&file)?)?;
    ensure!((vectors.rows.len(), vectors.entries.len(), vectors.wrapped.len()) == (11, 11, 8));
    for (number, row) in vectors.rows.iter().enumerate() {
        check_row(row).with_context(|| format!("row {number}"))?;
    }
    for (number, entry) in vectors.entries.iter().enumerate() {
        check_entry(entry).with_context(|| format!("entry {number}"))?;
    }
    for (number, vector) in vectors.wrapped.iter().enumerate() {
        check_wrapped_key(vector).with_context(|| format!("wrapped key {number}"))?;
    }
    Ok(())
}
