//! The public keys of an issuer. Each key has one algorithm, so a token cannot choose how it is verified.

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const MAX_KEYS: usize = 64;
const MAX_KEY_BYTES: usize = 2048;

/// JSON Web Keys (RFC 7517) for signatures, sorted. The cluster stores them, so they outlast an outage of the issuer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IssuerKeys(pub(super) Vec<String>);

pub(super) struct VerifyingKey {
    pub id: Option<String>,
    pub algorithm: Algorithm,
    key: DecodingKey,
}

impl IssuerKeys {
    /// Takes the usable keys from a JWK set.
    pub fn parse(set: &Value) -> Result<Self, String> {
        let listed = set.get("keys").and_then(Value::as_array).into_iter().flatten();
        let mut keys = Vec::from_iter(listed.filter_map(stored_key));
        keys.sort();
        keys.dedup();
        match keys.len() {
            0 => Err("it has no key for RSA, ECDSA or Ed25519 signatures".to_owned()),
            1..=MAX_KEYS => Ok(Self(keys)),
            _ => Err(format!("it has more than {MAX_KEYS} keys")),
        }
    }

    /// The id of a key can be empty.
    pub fn ids(&self) -> Vec<String> {
        self.verifying().into_iter().map(|key| key.id.unwrap_or_default()).collect()
    }

    pub(super) fn verifying(&self) -> Vec<VerifyingKey> {
        self.0.iter().filter_map(|text| VerifyingKey::new(&serde_json::from_str(text).ok()?)).collect()
    }
}

fn stored_key(json: &Value) -> Option<String> {
    let mut jwk = Jwk::deserialize(json).ok()?;
    VerifyingKey::new(&jwk)?;
    jwk.common.x509_chain = None;
    serde_json::to_string(&jwk).ok().filter(|text| text.len() <= MAX_KEY_BYTES)
}

impl VerifyingKey {
    /// Refuses a symmetric key, because anyone who can fetch it could sign tokens.
    fn new(jwk: &Jwk) -> Option<Self> {
        let usual = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => Algorithm::RS256,
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => Algorithm::ES256,
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => Algorithm::ES384,
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => Algorithm::EdDSA,
            _ => return None,
        };
        let algorithm = jwk.common.key_algorithm.map_or(Ok(usual), Algorithm::try_from).ok()?;
        let signs = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        let key =
            DecodingKey::from_jwk(jwk).ok().filter(|_| signs && algorithm.family() == usual.family())?;
        Some(Self { id: jwk.common.key_id.clone(), algorithm, key })
    }

    /// Checks only the algorithm and the signature. The library would check the times with the clock of the system.
    pub fn has_signed(&self, token: &str) -> bool {
        let mut validation = Validation::new(self.algorithm);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        jsonwebtoken::decode::<serde::de::IgnoredAny>(token, &self.key, &validation).is_ok()
    }
}
