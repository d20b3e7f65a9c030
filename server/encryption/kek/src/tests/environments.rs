//! Keys in environment variables.

use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::*;

const VARIABLE: &str = "ELASTICKV_TEST_WRAPPING_KEY";
const EXPECTED: &str = "ELASTICKV_TEST_EXPECTED";

fn open(name: &str) -> Result<Kek> {
    Kek::open(&KekUri::Environment(name.to_owned()), random())
}

#[test]
fn hex_and_base64_encode_the_same_key() {
    let bytes: [u8; 32] = std::array::from_fn(|at| 0xf0 ^ at as u8);
    let padded = STANDARD.encode(bytes);
    let url = padded.replace('+', "-").replace('/', "_");
    let fingerprint = |text: &str| environment::parse(text).unwrap().fingerprint();
    let hex = hex::encode(bytes);
    for text in [&hex.to_uppercase(), &format!(" {hex}\n"), &padded, &url, padded.trim_end_matches('=')] {
        assert_eq!(fingerprint(text), fingerprint(&hex), "{text}");
    }
}

#[test]
fn invalid_texts_are_refused() {
    let short = STANDARD.encode([7; 31]);
    let long = STANDARD.encode([7; 33]);
    for text in ["", "secret", &"f".repeat(63), &"f".repeat(65), &"g".repeat(64), &short, &long] {
        assert_eq!(environment::parse(text).err(), Some(InvalidKeyText::Malformed), "{text}");
    }
    assert_eq!(environment::parse(&"0".repeat(64)).err(), Some(InvalidKeyText::Zero));
    let missing =
        KekError::Environment { name: "NOT_SET_ANYWHERE".to_owned(), reason: InvalidKeyText::Missing };
    assert_eq!(open("NOT_SET_ANYWHERE").err(), Some(missing));
}

/// The test runs itself as a child process with the variable set, because a process cannot safely change its
/// own environment.
#[test]
fn a_variable_is_read_and_errors_do_not_show_its_value() {
    if let Ok(expected) = std::env::var(EXPECTED) {
        let output = format!("{:?}", open(VARIABLE));
        assert!(output.contains(&expected), "{output}");
        assert!(!output.contains("abadcafe"), "{output}");
        return;
    }
    let name = std::thread::current().name().unwrap().to_owned();
    for (value, expected) in
        [("abadcafe".repeat(8), "provider: \"env\""), ("abadcafe".repeat(7), "Malformed")]
    {
        let mut again = Command::new(std::env::current_exe().unwrap());
        again.args([&name, "--exact", "--nocapture"]).env(VARIABLE, value).env(EXPECTED, expected);
        let output = again.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"));
    }
}
