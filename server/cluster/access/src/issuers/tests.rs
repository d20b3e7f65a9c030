use std::sync::Arc;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use elastickv_fsm::record::{self, assert_format};
use elastickv_sys::random::SystemRandom;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;
use tokio::sync::watch;

use super::sessions::SessionClaims;
use super::*;
use crate::privilege::Role;
use crate::user::tests::shop;
use crate::{User, UserTable, Users};

const NOW_MS: u64 = 1_000_000;

fn new_key() -> EncodingKey {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    EncodingKey::from_ec_der(pair.to_pkcs8v1().unwrap().as_ref())
}

fn mapping(id: u8, claim: &str, value: &str, target: StoredTarget) -> Mapping {
    let pattern = TokenPattern { audience: "kv".into(), claims: [(claim.into(), value.into())].into() };
    Mapping { id: [id; 16], pattern, target }
}

fn issuer(key: &EncodingKey) -> Issuer {
    let mut jwk = Jwk::from_encoding_key(key, Algorithm::ES256).unwrap();
    jwk.common.key_id = Some("k1".into());
    Issuer {
        id: [1; 16],
        name: "corp".into(),
        settings: IssuerSettings { url: "https://corp".into(), ca: String::new(), max_session_seconds: 900 },
        keys: IssuerKeys::parse(&json!({"keys": [jwk]})).unwrap(),
        mappings: vec![
            mapping(2, "sub", "shop:*", StoredTarget::User(shop().id)),
            mapping(3, "groups", "ops", StoredTarget::Roles([Role::Operate].into())),
            mapping(4, "/realm/admin", "true", StoredTarget::Roles([Role::Admin].into())),
            mapping(5, "team", "other", StoredTarget::User([9; 16])),
        ],
        session_secret: SessionSecret { created_ms: 1, bytes: [7; 32] },
    }
}

fn load(issuer: &Issuer, stored: &[User]) -> Users {
    let mut table = UserTable::default();
    table.add_issuer_row(&record::encode(issuer));
    for user in stored {
        table.add_row(&record::encode(user), &UserTable::default());
    }
    let users = Users::new(watch::Sender::new(()));
    users.replace(Arc::new(table));
    users
}

fn sign(key: &EncodingKey, algorithm: Algorithm, changes: Value) -> String {
    let mut claims = json!({"iss": "https://corp", "aud": ["other", "kv"], "sub": "shop:web", "exp": 1060});
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    jsonwebtoken::encode(&Header { kid: Some("k1".into()), ..Header::new(algorithm) }, &claims, key).unwrap()
}

/// The identity, or the cause of the refusal.
fn outcome(users: &Users, token: &str, now_ms: u64) -> String {
    match users.by_issuer_token(token, now_ms).unwrap() {
        Ok(identity) => identity.to_string(),
        Err(error) => error.why.to_owned(),
    }
}

#[test]
fn the_claims_of_a_token_decide_its_identity() {
    let key = new_key();
    let users = load(&issuer(&key), &[shop(), User { id: [9; 16], name: "other".into(), ..shop() }]);
    for (changes, expected) in [
        (json!({}), "user:shop (corp:shop:web)"),
        (json!({"aud": "kv", "sub": "shop:a\n b"}), "user:shop (corp:shop:a_b)"),
        (json!({"sub": "ann", "groups": ["dev", "ops"]}), "role:operate (corp:ann)"),
        (json!({"sub": "ann", "groups": "ops", "realm": {"admin": true}}), "role:operate,admin (corp:ann)"),
        (json!({"sub": "ann", "groups": ["ops2"]}), "UnmappedToken"),
        (json!({"sub": "a-shop:web"}), "UnmappedToken"),
        (json!({"team": "other"}), "AmbiguousToken"),
        (json!({"iss": "https://corp/"}), UNKNOWN_ISSUER),
        (json!({"aud": "kv2"}), "WrongAudience"),
        (json!({"aud": null}), "WrongAudience"),
        (json!({"exp": 1000}), "TokenExpired"),
        (json!({"exp": "never"}), "InvalidToken"),
        (json!({"nbf": 1061}), "TokenNotYetValid"),
        (json!({"sub": "shop:".repeat(52)}), "InvalidToken"),
    ] {
        assert_eq!(
            outcome(&users, &sign(&key, Algorithm::ES256, changes.clone()), NOW_MS),
            expected,
            "{changes}"
        );
    }
    let both = users.by_issuer_token(&sign(&key, Algorithm::ES256, json!({"groups": "ops"})), NOW_MS);
    let both = both.unwrap().unwrap();
    assert!(both.has(Role::Operate) && both.has(Role::Monitor) && both.name() == Some("shop"));
}

#[test]
fn a_cached_token_still_expires() {
    let key = new_key();
    let users = load(&issuer(&key), &[shop()]);
    let token = sign(&key, Algorithm::ES256, json!({}));
    assert!(outcome(&users, &token, 1_059_999).starts_with("user:"));
    assert_eq!(outcome(&users, &token, 1_060_000), "TokenExpired");
}

#[test]
fn only_the_key_and_the_algorithm_of_the_issuer_count() {
    let users = load(&issuer(&new_key()), &[shop()]);
    let other = sign(&new_key(), Algorithm::ES256, json!({}));
    assert_eq!(outcome(&users, &other, NOW_MS), "WrongSignature");
    let symmetric = sign(&EncodingKey::from_secret(b"public key").unwrap(), Algorithm::HS256, json!({}));
    assert_eq!(outcome(&users, &symmetric, NOW_MS), "WrongAlgorithm");
    // The header is {"alg":"none"}.
    let unsigned = format!("eyJhbGciOiJub25lIn0.{}.", other.split('.').nth(1).unwrap());
    assert_eq!(outcome(&users, &unsigned, NOW_MS), "InvalidToken");

    let rsa = |more: &str| format!(r#"{{"kty": "RSA", "n": "AQAB", "e": "AQAB"{more}}}"#);
    let parse = |key: &str| IssuerKeys::parse(&json!({"keys": [key.parse::<Value>().unwrap()]}));
    assert!(parse(&rsa("")).is_ok());
    for unusable in
        [rsa(r#", "alg": "HS256""#), rsa(r#", "use": "enc""#), r#"{"kty": "oct", "k": "AQAB"}"#.into()]
    {
        assert!(parse(&unusable).is_err(), "{unusable}");
    }
}

#[test]
fn temporary_credentials_end_with_their_time_user_mapping_and_secret() {
    let key = new_key();
    let issuer = issuer(&key);
    let users = load(&issuer, &[shop()]);
    let token = sign(&key, Algorithm::ES256, json!({}));
    let begin = |user, seconds| {
        let request = SessionRequest { token: &token, user, session_name: "job", seconds };
        users.begin_session(&request, NOW_MS, &SystemRandom)
    };
    assert!(matches!(begin("other", None), Err(SessionError::OtherUser(_))));
    assert!(matches!(begin("shop", Some(901)), Err(SessionError::TooLong { max_seconds: 900 })));
    let session = begin("shop", None).unwrap();
    let find =
        |users: &Users, now_ms| users.by_session(&session.access_key_id, &session.session_token, now_ms);
    let found = find(&users, NOW_MS + 899_999).unwrap();
    assert_eq!(found.identity.to_string(), "user:shop (corp:shop:web)");
    assert_eq!(found.secret.as_slice(), session.secret_access_key.as_bytes());
    assert_eq!(find(&users, NOW_MS + 900_000).err(), Some(AccessKeyError::Expired));
    let other_id = begin("shop", None).unwrap().access_key_id;
    assert!(users.by_session(&other_id, &session.session_token, NOW_MS).is_err());

    let mapped_again = vec![mapping(6, "sub", "shop:*", StoredTarget::User(shop().id))];
    let new_secret = SessionSecret { created_ms: 2, bytes: [8; 32] };
    for changed in [
        load(&issuer, &[User { id: [0; 16], ..shop() }]),
        load(&Issuer { mappings: mapped_again, ..issuer.clone() }, &[shop()]),
        load(&Issuer { session_secret: new_secret, ..issuer.clone() }, &[shop()]),
    ] {
        assert_eq!(find(&changed, NOW_MS).err(), Some(AccessKeyError::Unknown));
    }
}

#[test]
fn an_issuer_and_a_session_keep_their_format() {
    let id = |byte| [b"\xc4\x10".as_slice(), &[byte; 16]].concat();
    let pattern: &[u8] = b"\x92\xa2kv\x81\xa3sub\xa1*";
    let to_roles = mapping(3, "sub", "*", StoredTarget::Roles([Role::Admin].into()));
    assert_format(&to_roles, &[b"\x93", id(3).as_slice(), pattern, b"\x81\xa5Roles\x91\xa5admin"].concat());
    let to_user = mapping(2, "sub", "*", StoredTarget::User([9; 16]));
    let to_user_bytes = [b"\x93", id(2).as_slice(), pattern, b"\x81\xa4User", &id(9)].concat();
    assert_format(&to_user, &to_user_bytes);

    let stored =
        Issuer { keys: IssuerKeys(vec!["{}".into()]), mappings: vec![to_user], ..issuer(&new_key()) };
    let middle: &[u8] = b"\xa4corp\x93\xachttps://corp\xa0\xcd\x03\x84\x91\xa2{}\x91";
    let bytes = [b"\x96", id(1).as_slice(), middle, &to_user_bytes, b"\x92\x01\xc4\x20", &[7; 32]].concat();
    assert_format(&stored, &bytes);

    let claims =
        SessionClaims { mapping: [2; 16], subject: "a".into(), session_name: "b".into(), expires_ms: 9 };
    assert_format(&claims, &[b"\x94", id(2).as_slice(), b"\xa1a\xa1b\x09"].concat());
}
