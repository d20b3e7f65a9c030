//! The journal matches the example in docs/formats/state-store.md.

use super::*;

const PAGE: &str = include_str!("../../../../../docs/formats/state-store.md");

/// The hexadecimal digits below a heading of the page.
fn documented_digits(heading: &str) -> String {
    let part = PAGE.split(&format!("## {heading}\n")).nth(1).unwrap();
    let block = part.split("```hex\n").nth(1).unwrap().split("```").next().unwrap();
    block.to_lowercase().chars().filter(char::is_ascii_hexdigit).collect()
}

#[test]
fn a_batch_matches_the_documented_bytes() {
    let mut subject = TempFjallEngine::new();
    subject.engine().create_keyspace(&name("rows")).unwrap();
    let mut batch = Batch::default();
    batch.put(&name("rows"), "key", "value");
    batch.delete(&name("rows"), "gone");
    subject.engine().write(batch).unwrap();
    subject.reopen();
    let journal = std::fs::read(subject.dir.path().join("0.jnl")).unwrap();
    let digits: String = journal.iter().map(|byte| format!("{byte:02x}")).collect();
    let documented = documented_digits("A batch in the journal");
    assert_eq!(digits[digits.len() - documented.len()..], documented);
}
