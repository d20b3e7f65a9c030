//! The format matches `docs/internals/formats/sidecar.md`, and invalid files are refused.

use super::*;

const PAGE: &str = include_str!("../../../../../docs/internals/formats/sidecar.md");

/// The sidecar in the documentation.
fn documented() -> Sidecar {
    let entry = |purpose, byte: u8, epoch, token_raw| SidecarKey {
        purpose,
        state: KeyState::Active,
        wrapped: WrappedKey::new(Bytes::from(vec![byte; 60])).unwrap(),
        commitment: Commitment::new([byte ^ 0xff; 32]),
        created: "2026-04-29T10:00:00Z".parse().unwrap(),
        epoch: LocalEpoch::new(epoch),
        token: token(token_raw),
        kek: KekLabel { provider: "file".into(), key: "kek.bin".into(), version: "1".into() },
    };
    let load = 0x9f3c_0000_0000_0001;
    Sidecar {
        cluster: cluster(),
        node: "n1".parse().unwrap(),
        load: LoadMark::Starting { token: token(load), previous: Some(token(0x11)) },
        applied: index(184_273),
        storage_cutover: Some(index(184_100)),
        raft_cutovers: BTreeMap::from([(GroupId::CONTROL, index(184_201))]),
        active: ActiveKeys { storage: key(305_419_896), raft: key(2_596_069_104) },
        epoch_floor: None,
        keys: BTreeMap::from([
            (key(305_419_896), entry(Purpose::Storage, 0x11, 7, load)),
            (key(2_596_069_104), entry(Purpose::Raft, 0x22, 0, load)),
        ]),
    }
}

fn text() -> String {
    String::from_utf8(encode(&documented()).unwrap()).unwrap()
}

/// Replaces a part of the file and returns the resulting error.
fn error_after_change(from: &str, to: &str) -> SidecarFormatError {
    let text = text();
    assert!(text.contains(from), "{from} is not in {text}");
    decode(text.replacen(from, to, 1).as_bytes()).expect_err(to)
}

fn field(problem: SidecarFormatError) -> String {
    match problem {
        SidecarFormatError::Invalid { field, .. } => field,
        other => panic!("{other}"),
    }
}

#[test]
fn the_sidecar_matches_the_documentation() {
    let (_, rest) = PAGE.split_once("```json\n").unwrap();
    let (file, _) = rest.split_once("```").unwrap();
    assert_eq!(text(), file, "written:\n{}", text());
    assert_eq!(decoded(file.as_bytes()), Some(documented()));
}

#[test]
fn load_marks_match_the_documentation() {
    let marks = [
        ("settled", settled(0x0102_0304_0506_0708), None),
        ("settled, with an epoch", settled(0x0102_0304_0506_0708), Some(0x1122)),
        ("starting, the first", LoadMark::Starting { token: token(1), previous: None }, None),
        ("starting, after another", LoadMark::Starting { token: token(2), previous: Some(token(1)) }, None),
    ];
    for (name, mark, reached) in marks {
        let record = LoadRecord { mark, reached: reached.map(LocalEpoch::new) };
        let row = format!("| load mark: {name} | `{}` |", hex::encode(record.encode()));
        assert!(PAGE.contains(&row), "the page lacks {row}");
        assert_eq!(LoadRecord::decode(&record.encode()), Ok(record));
    }
}

#[test]
fn a_format_error_names_the_invalid_field() {
    let cases = [
        (r#""node_name": "n1","#, "", "node_name"),
        (r#""start": "starting""#, r#""start": "stopped""#, "start"),
        (r#""load_token": "9f3c"#, r#""load_token": "9F3C"#, "load_token"),
        (r#""cluster_id": "0191f2a4"#, r#""cluster_id": "0191F2A4"#, "cluster_id"),
        (
            r#""storage_envelope_active": true"#,
            r#""storage_envelope_active": false"#,
            "storage_envelope_cutover_index",
        ),
        (r#""raft": 2596069104"#, r#""raft": 0"#, "active.raft"),
        (r#""raft": 2596069104"#, r#""raft": 4294967296"#, "active.raft"),
        (r#""1": 184201"#, r#""0": 184201"#, "raft_envelope_cutover_index.0"),
        (r#""1": 184201"#, r#""01": 184201"#, "raft_envelope_cutover_index.01"),
        (r#""305419896": {"#, r#""0305419896": {"#, "keys.0305419896"),
        (r#""305419896": {"#, r#""0": {"#, "keys.0"),
        (r#""local_epoch": 7"#, r#""local_epoch": 65536"#, "keys.305419896.local_epoch"),
        (r#""local_epoch": 7"#, r#""local_epoch": "7""#, "keys.305419896.local_epoch"),
        (r#""local_epoch": 7"#, r#""local_epochs": 7"#, "keys.305419896.local_epochs"),
        (r#""local_epoch": 7,"#, "", "keys.305419896.local_epoch"),
        (r#""previous_load_token": "0000000000000011","#, "", "previous_load_token"),
        (r#""version": "1""#, r#""version": "1", "extra": true"#, "keys.305419896.kek.extra"),
        (r#""state": "active""#, r#""state": "retired""#, "keys.305419896.state"),
        (r#""wrapped": "I"#, r#""wrapped": "!"#, "keys.2596069104.wrapped"),
        (r#""created": "2026-04-29T10"#, r#""created": "2026-04-29t10"#, "keys.305419896.created"),
        (r#""crc32c""#, r#""crc""#, "crc"),
    ];
    for (from, to, expected) in cases {
        assert_eq!(field(error_after_change(from, to)), expected, "of {to}");
    }
}

#[test]
fn a_format_error_shows_no_value() {
    let cases = [
        ("184273", r#""secret""#, "raft_applied_index"),
        ("starting", "secret", "start"),
        (r#""9f3c000000000001""#, "1234567", "load_token"),
        ("ERER", "secret!", "keys.305419896.wrapped"),
    ];
    for (from, to, field) in cases {
        assert_eq!(error_after_change(from, to).to_string(), format!("field {field} is invalid"));
    }
    assert!(!decode(br#""secret""#).unwrap_err().to_string().contains("secret"));
}

#[test]
fn duplicate_fields_and_unsupported_json_are_refused() {
    let twice = error_after_change(r#""node_name": "n1","#, r#""node_name": "n1", "node_name": "n2","#);
    assert_eq!(twice.to_string(), "field node_name appears twice");
    let twice = error_after_change(r#""1": 184201"#, r#""1": 1, "1": 184201"#);
    assert_eq!(twice.to_string(), "field raft_envelope_cutover_index.1 appears twice");
    for other in ["-1", "1.5", "[]", "1e3", "18446744073709551616"] {
        assert_eq!(field(error_after_change("184273", other)), "raft_applied_index", "of {other}");
    }
    let problem = error_after_change("184273", "184274");
    assert!(matches!(problem, SidecarFormatError::Checksum { .. }), "{problem}");
}

#[test]
fn a_sidecar_of_a_newer_version_is_rejected() {
    let newer = r#"{"version": 2, "whatever": {"it": "says"}}"#;
    assert!(matches!(decode(newer.as_bytes()), Ok(ParsedSidecar::UnsupportedVersion(2))));
    let (files, node) = new_node();
    files.put(&node.sidecar_path(), newer.as_bytes().to_vec());
    assert!(matches!(node.load(), Err(KeyringError::Version { found: 2, known: 1, .. })));
}

#[test]
fn an_inconsistent_sidecar_is_not_written() {
    let unwritable = |change: fn(&mut Sidecar)| {
        let mut sidecar = documented();
        change(&mut sidecar);
        field(encode(&sidecar).unwrap_err())
    };
    assert_eq!(unwritable(|it| it.active.storage = key(5)), "active.storage");
    assert_eq!(unwritable(|it| it.active.storage = it.active.raft), "active.storage");
    let closed = unwritable(|it| it.keys.values_mut().for_each(|entry| entry.state = KeyState::Closed));
    assert_eq!(closed, "active.storage");
    let two_active =
        unwritable(|it| it.keys.extend([(key(400_000_000), it.keys[&key(305_419_896)].clone())]));
    assert_eq!(two_active, "keys.400000000.state");
    let label = unwritable(|it| it.keys.values_mut().for_each(|entry| entry.kek.version = "x".repeat(2049)));
    assert_eq!(label, "keys.305419896.kek.version");
}

#[test]
fn a_sidecar_of_another_node_or_cluster_is_refused_and_not_changed() {
    let (files, node) = new_node();
    node.file().save(None, documented()).unwrap();
    let before = files.get(&node.sidecar_path());
    for (name, cluster) in
        [("n2", Some(cluster())), ("n1", Some(ClusterId::from_bytes([9; 16]))), ("n1", None)]
    {
        let owner = SidecarOwner { node: name.parse().unwrap(), cluster };
        let loaded = SidecarFile::of(files.clone(), Path::new(ROOT), owner).load();
        assert!(matches!(loaded, Err(KeyringError::Foreign { .. })), "{name} of {cluster:?}");
        assert_eq!(files.get(&node.sidecar_path()), before);
    }
}

#[test]
fn a_key_needs_at_most_512_bytes() {
    let mut sidecar = documented();
    let base = encode(&sidecar).unwrap().len();
    assert!(base <= 4096, "{base} bytes");
    for id in 1..=1000 {
        let mut entry = sidecar.keys[&key(305_419_896)].clone();
        entry.state = KeyState::Retiring;
        entry.epoch = LocalEpoch::new(65_000);
        sidecar.keys.insert(key(4_000_000_000 + id), entry);
    }
    let each = (encode(&sidecar).unwrap().len() - base).div_ceil(1000);
    assert!(each <= 512, "{each} bytes per key");
}

#[test]
fn debug_output_contains_no_secrets() {
    let printed = format!("{:?}", documented());
    for secret in ["9f3c", &0x9f3c_0000_0000_0001_u64.to_string(), "17, 17, 17"] {
        assert!(!printed.contains(secret), "{printed}");
    }
}
