//! Temporary credentials for the protocols of AWS. The cluster stores nothing about them.
//!
//! The id of the access key is random. The secret access key, and the key that encrypts the session token, derive from
//! this id and the secret of the issuer. The session token names the mapping, the subject and the end.

use std::sync::Arc;

use aws_lc_rs::{aead, hmac};
use elastickv_fsm::record;
use elastickv_sys::random::Random;
use serde::{Deserialize, Serialize};

use super::tokens::Login;
use super::{Issuer, SessionSecret};
use crate::authenticator::AuthenticationError;
use crate::directory::Users;
use crate::identity::{AccessKey, ActiveUser, Identity};

/// The ids of the keys of users begin with `EK`.
const KEY_ID_PREFIX: &str = "ES";
/// The default of AWS.
const USUAL_SECONDS: u32 = 3600;
/// As on AWS.
const SECRET_CHARACTERS: usize = 40;

#[derive(derive_more::Debug)]
#[debug("SessionRequest")]
pub struct SessionRequest<'a> {
    pub token: &'a str,
    pub user: &'a str,
    pub session_name: &'a str,
    pub seconds: Option<u32>,
}

#[derive(derive_more::Debug)]
#[debug("TemporaryCredentials({identity})")]
pub struct TemporaryCredentials {
    pub identity: Identity,
    pub access_key_id: String,
    pub secret_access_key: String,
    pub session_token: String,
    pub expires_ms: u64,
    /// From the token of the issuer.
    pub subject: String,
    pub audience: String,
    pub issuer_url: String,
}

#[derive(Debug)]
pub enum SessionError {
    Token(AuthenticationError),
    /// The token is valid, but no mapping gives it the requested user.
    OtherUser(Login),
    TooLong {
        max_seconds: u32,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessKeyError {
    Unknown,
    /// Only for temporary credentials.
    Expired,
}

/// The encrypted part of a session token.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct SessionClaims {
    #[serde(with = "serde_bytes")]
    pub mapping: [u8; 16],
    pub subject: String,
    pub session_name: String,
    pub expires_ms: u64,
}

impl SessionSecret {
    fn derive(&self, purpose: &str, key_id: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.bytes), format!("{purpose}/{key_id}").as_bytes())
    }

    fn secret_access_key(&self, key_id: &str) -> String {
        let mut secret = hex::encode(self.derive("secret", key_id));
        secret.truncate(SECRET_CHARACTERS);
        secret
    }

    /// Each key encrypts only one message, so the nonce can be constant.
    fn cipher(&self, key_id: &str) -> (aead::LessSafeKey, aead::Nonce) {
        let key = aead::UnboundKey::new(&aead::AES_256_GCM, self.derive("token", key_id).as_ref());
        let key = key.expect("SHA-256 has the length of an AES-256 key");
        (aead::LessSafeKey::new(key), aead::Nonce::assume_unique_for_key([0; aead::NONCE_LEN]))
    }

    fn encrypt(&self, key_id: &str, claims: &SessionClaims) -> Vec<u8> {
        let (key, nonce) = self.cipher(key_id);
        let mut bytes = record::encode(claims).to_vec();
        key.seal_in_place_append_tag(nonce, aead::Aad::empty(), &mut bytes).expect("the message is short");
        bytes
    }

    fn decrypt(&self, key_id: &str, encrypted: &mut [u8]) -> Option<SessionClaims> {
        let (key, nonce) = self.cipher(key_id);
        record::decode(key.open_in_place(nonce, aead::Aad::empty(), encrypted).ok()?).ok()
    }
}

impl SessionClaims {
    fn identity(&self, issuer: &Issuer, user: &ActiveUser) -> Identity {
        let login = Login::new(issuer, &self.subject, Some(self.session_name.clone()));
        Identity::User(Arc::new(ActiveUser { login: Some(login), ..user.clone() }))
    }
}

impl Users {
    /// As on AWS, the credentials can last longer than the token.
    pub(crate) fn begin_session(
        &self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        random: &dyn Random,
    ) -> Result<TemporaryCredentials, SessionError> {
        let table = self.table();
        let token = self.verify(&table, request.token, now_ms).map_err(SessionError::Token)?;
        let issuer = token.issuer;
        let mut users = token.mappings.iter().filter_map(|mapping| Some((mapping, table.user_of(mapping)?)));
        let Some((mapping, user)) = users.find(|(_, user)| user.name == request.user) else {
            return Err(SessionError::OtherUser(Login::new(issuer, &token.subject, None)));
        };
        let max_seconds = issuer.settings.max_session_seconds;
        let seconds = request.seconds.unwrap_or(USUAL_SECONDS.min(max_seconds));
        if seconds > max_seconds {
            return Err(SessionError::TooLong { max_seconds });
        }
        let claims = SessionClaims {
            mapping: mapping.id,
            subject: token.subject.clone(),
            session_name: request.session_name.to_owned(),
            expires_ms: now_ms.saturating_add(u64::from(seconds) * 1000),
        };
        let access_key_id = format!("{KEY_ID_PREFIX}{}", hex::encode_upper(random.bytes16()));
        let encrypted = issuer.session_secret.encrypt(&access_key_id, &claims);
        Ok(TemporaryCredentials {
            identity: claims.identity(issuer, user),
            secret_access_key: issuer.session_secret.secret_access_key(&access_key_id),
            session_token: hex::encode([&issuer.id, encrypted.as_slice()].concat()),
            access_key_id,
            expires_ms: claims.expires_ms,
            subject: claims.subject,
            audience: mapping.pattern.audience.clone(),
            issuer_url: issuer.settings.url.clone(),
        })
    }

    pub fn by_session(
        &self,
        key_id: &str,
        session_token: &str,
        now_ms: u64,
    ) -> Result<AccessKey, AccessKeyError> {
        let table = self.table();
        let find = || {
            let mut bytes = hex::decode(session_token).ok()?;
            let (id, encrypted) = bytes.split_first_chunk_mut()?;
            let issuer = table.issuers().find(|issuer| issuer.id == *id)?;
            let claims = issuer.session_secret.decrypt(key_id, encrypted)?;
            let mapping = issuer.mappings.iter().find(|mapping| mapping.id == claims.mapping)?;
            Some((issuer, table.user_of(mapping)?, claims))
        };
        let (issuer, user, claims) = find().ok_or(AccessKeyError::Unknown)?;
        if now_ms >= claims.expires_ms {
            return Err(AccessKeyError::Expired);
        }
        let secret = issuer.session_secret.secret_access_key(key_id).into_bytes();
        Ok(AccessKey { identity: claims.identity(issuer, user), secret: Arc::new(secret.into()) })
    }
}
