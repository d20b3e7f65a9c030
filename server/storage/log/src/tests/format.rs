//! The bytes of a small log match the example in `docs/internals/formats/raft-log.md`.

use super::*;

/// A source of constant bytes, which makes segment ids reproducible.
#[derive(Debug)]
struct ConstantRandom;

impl elastickv_sys::random::Random for ConstantRandom {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0x5e);
    }
}

/// The bytes of a named hex block in the documentation. Comments at the end of a line are ignored.
pub(super) fn documented_bytes(name: &str) -> Vec<u8> {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/internals/formats/raft-log.md");
    let page = std::fs::read_to_string(page).unwrap();
    let block = page.split("```").find(|block| block.starts_with(&format!("hex {name}\n")));
    let lines = block.unwrap_or_else(|| panic!("no block called {name}")).lines().skip(1);
    let digits: String = lines.map(|line| line.split('#').next().unwrap().replace(' ', "")).collect();
    (0..digits.len() / 2).map(|at| u8::from_str_radix(&digits[2 * at..2 * at + 2], 16).unwrap()).collect()
}

fn hex(bytes: &[u8]) -> String {
    let line = |line: &[u8]| format!("{line:02x?}\n");
    bytes.chunks(16).map(line).collect()
}

#[test]
fn the_bytes_match_the_documented_example() {
    let (dir, log) = new_log(LogOptions { random: Arc::new(ConstantRandom), ..small() });
    log.vote_now(vote(3)).unwrap();
    log.append_now(vec![entry(3, 0, b"first"), entry(3, 1, b"second")]).unwrap();
    log.save_committed(Some(id(3, 0)));
    log.truncate_now(Some(at(0))).unwrap();
    log.purge_now(id(3, 0)).unwrap();
    log.close().unwrap();

    let path = dir.path().join("log");
    assert_eq!(hex(&std::fs::read(path.join("identity")).unwrap()), hex(&documented_bytes("identity")));
    let mut segment = std::fs::read(path.join("0000000001.log")).unwrap();
    assert_eq!(segment.len(), 2048);
    let end = segment.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    segment.truncate(end.next_multiple_of(8));
    assert_eq!(hex(&segment), hex(&documented_bytes("segment")));
}

#[test]
fn the_documented_example_can_be_opened() {
    let dir = temp_dir();
    let path = dir.path().join("log");
    std::fs::create_dir(&path).unwrap();
    std::fs::write(path.join("identity"), documented_bytes("identity")).unwrap();
    let mut segment = documented_bytes("segment");
    segment.resize(2048, 0);
    std::fs::write(path.join("0000000001.log"), segment).unwrap();
    let log = reopen(&dir);
    assert_eq!(log.vote(), Some(vote(3)));
    assert_eq!([log.purged(), log.last_id(), log.committed()], [Some(id(3, 0)); 3]);
    log.append_now(vec![entry(3, 1, b"on")]).unwrap();
}
