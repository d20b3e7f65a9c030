//! Locations of keys.

use proptest::prelude::*;

use super::*;
use crate::kms::KmsService;

fn reason(text: &str) -> InvalidKekUri {
    match text.parse::<KekUri>() {
        Err(KekError::Uri(reason)) => reason,
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn files_and_variables_are_supported() {
    assert_eq!("file:/etc/kek.bin".parse(), Ok(KekUri::File("/etc/kek.bin".into())));
    assert_eq!("file:///etc/kek.bin".parse(), Ok(KekUri::File("/etc/kek.bin".into())));
    assert_eq!("env:KEK_1".parse(), Ok(KekUri::Environment("KEK_1".to_owned())));
}

#[test]
fn errors_for_unknown_schemes_list_the_supported_ones() {
    for text in ["vault:transit/x", "awskms:arn", "File:/x", ":/x"] {
        assert_eq!(reason(text), InvalidKekUri::UnknownScheme, "{text}");
    }
    assert_eq!(reason("/etc/kek.bin"), InvalidKekUri::NoScheme);
    assert!(
        KekError::Uri(InvalidKekUri::UnknownScheme).to_string().contains("file:/path, env:NAME, aws-kms://")
    );
    for text in ["file:", "file:/", "file:kek.bin", "file://host/kek", "file:/x?token=1", "file:/x#y"] {
        assert_eq!(reason(text), InvalidKekUri::Path, "{text}");
    }
    for text in ["env:", "env:1X", "env:A B", "env:A=B"] {
        assert_eq!(reason(text), InvalidKekUri::Variable, "{text}");
    }
}

#[test]
fn the_uri_of_a_kms_key_has_the_form_of_its_service() {
    for service in KmsService::ALL {
        let valid = service.uri_template();
        assert_eq!(valid.parse::<KekUri>().unwrap().to_string(), valid);
        if service == KmsService::Pkcs11 {
            continue;
        }
        let (without_name, _) = valid.rsplit_once('/').unwrap();
        for end in ["", "/", "/..", "/a?b", "/a b", "/a%2Fb"] {
            assert_eq!(reason(&format!("{without_name}{end}")), InvalidKekUri::Kms(service), "{valid} {end}");
        }
    }
    assert!("aws-kms://arn:aws-cn:kms:cn-north-1:1:alias/team/kek".parse::<KekUri>().is_ok());
    assert!("vault-transit://team/transit/kek".parse::<KekUri>().is_ok());
}

#[test]
fn a_pkcs11_uri_names_a_token_a_key_a_module_and_a_pin_file() {
    let valid = "pkcs11:token=a%20b;object=it's?module-path=/m.so&pin-source=file:/pin";
    let Ok(KekUri::Kms(uri)) = valid.replace('?', ";id=%00%FF;type=secret-key?").parse() else { panic!() };
    assert!(uri.policy().contains(r"--token-label 'a b' --label 'it'\''s' --id 00ff"), "{}", uri.policy());
    for (part, replacement) in [
        ("token=a%20b;", ""),
        (";object=it's", ""),
        ("object", "objekt"),
        ("it's", ""),
        ("it's", "a;object=b"),
        ("it's", "a;type=private"),
        ("%20", " "),
        ("%20", "%0A"),
        ("/m.so", "m.so"),
        ("file:/pin", "1234"),
        ("&pin-source=file:/pin", ""),
    ] {
        let text = valid.replace(part, replacement);
        assert_eq!(reason(&text), InvalidKekUri::Kms(KmsService::Pkcs11), "{text}");
    }
    assert_eq!(reason(&format!("{valid}&pin-value=1234")), InvalidKekUri::PinValue);
}

/// An operator may pass a secret as a location by mistake. The error must not show that secret.
#[test]
fn errors_do_not_show_a_secret_that_was_given_as_a_location() {
    let secret = "abadcafe".repeat(8);
    let texts = [
        secret.clone(),
        format!("env:{secret}"),
        format!("vault://user:{secret}@host/transit"),
        format!("awskms:key?token={secret}"),
        format!("file:/kek?{secret}"),
        format!("file://{secret}@host/kek"),
        format!("vault-transit://user:{secret}@host/transit"),
        format!("pkcs11:token=t;object=k?module-path=/m.so&pin-value={secret}"),
        format!("{secret}:x"),
    ];
    for text in texts {
        let error = text.parse::<KekUri>().unwrap_err();
        let output = format!("{error} {error:?} {error:#?}");
        assert!(!output.contains("abadcafe"), "{output}");
        assert!(!error.is_transient());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn parsing_arbitrary_locations_never_panics(text in "(file:|env:|x:|)[/a-zA-Z_0-9?#: ]{0,60}") {
        fuzz::uri(text.as_bytes());
    }

    #[test]
    fn parsing_arbitrary_keys_never_panics(text in "[0-9a-fA-F+/=_-]{0,70}| [0-9a-f]{64}\n|[a-zA-Z0-9+/]{43}=?") {
        fuzz::key_text(text.as_bytes());
    }
}
