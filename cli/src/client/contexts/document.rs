//! The YAML format of the context file.
//!
//! Unknown keys are errors, so that a misspelled `protected` key cannot go unnoticed. The error shows the line and
//! suggests a similar key. Paths are relative to the directory of the file.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use elastickv_types::{ClusterId, PeerAddress};
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::did_you_mean;
use crate::args::sizes::RateLimit;
use crate::args::{ContextName, endpoint};

const HEADER: &str =
    "# Contexts of elastickv-admin. `elastickv-admin context` rewrites this file without comments.\n";

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "struct Document")]
pub struct ContextDocument {
    pub version: ContextFileVersion,
    /// The default context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<ContextName>,
    #[serde(default, deserialize_with = "unique_contexts")]
    pub contexts: BTreeMap<ContextName, ContextEntry>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(expecting = "enum Version")]
pub enum ContextFileVersion {
    #[default]
    #[serde(rename = "elastickv.contexts/v1")]
    V1,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "struct Entry")]
pub struct ContextEntry {
    #[serde(deserialize_with = "endpoints")]
    pub endpoints: Vec<PeerAddress>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_cert: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_server_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_command: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "as_text", deserialize_with = "cluster_id")]
    pub cluster_id: Option<ClusterId>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "as_text", deserialize_with = "rewrite_rate")]
    pub rewrite_rate: Option<RateLimit>,
}

impl ContextDocument {
    /// Parses a document. Paths in it are relative to `home`.
    pub fn parse(text: &str, home: &Path) -> Result<Self, String> {
        if text.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#')) {
            return Ok(Self::default());
        }
        let mut document: Self = serde_yaml::from_str(text).map_err(|error| describe_yaml_error(&error))?;
        for entry in document.contexts.values_mut() {
            let files = [&mut entry.tls_ca, &mut entry.tls_cert, &mut entry.tls_key, &mut entry.token_file];
            files.into_iter().flatten().for_each(|path| *path = home.join(&*path));
        }
        match &document.current {
            Some(current) if !document.contexts.contains_key(current) => {
                let suggestion = did_you_mean(current.as_str(), document.names());
                Err(format!("current is {current}, which is not a context{suggestion}"))
            }
            _ => Ok(document),
        }
    }

    pub fn text(&self) -> Result<String, serde_yaml::Error> {
        Ok(format!("{HEADER}{}", serde_yaml::to_string(self)?))
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.contexts.keys().map(ContextName::as_str)
    }
}

/// For an unknown key, the YAML library lists all known keys. This function suggests only the most similar one.
fn describe_yaml_error(error: &serde_yaml::Error) -> String {
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(before, _)| before);
    let text = unknown_key(message).unwrap_or_else(|| message.to_owned());
    match error.location() {
        Some(at) => format!("line {}, column {}: {text}", at.line(), at.column()),
        None => text,
    }
}

fn unknown_key(message: &str) -> Option<String> {
    let (before, after) = message.split_once("unknown field `")?;
    let (key, known) = after.split_once('`')?;
    let known = known.split('`').skip(1).step_by(2);
    Some(format!("{before}unknown key {key:?}{}", did_you_mean(key, known)))
}

fn unique_contexts<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<ContextName, ContextEntry>, D::Error> {
    struct UniqueContexts;

    impl<'de> Visitor<'de> for UniqueContexts {
        type Value = BTreeMap<ContextName, ContextEntry>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map of contexts")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut all = BTreeMap::new();
            while let Some(name) = map.next_key::<ContextName>()? {
                if all.contains_key(&name) {
                    return Err(A::Error::custom(format!("context {name} is defined twice")));
                }
                all.insert(name, map.next_value()?);
            }
            Ok(all)
        }

        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok(BTreeMap::new())
        }
    }

    from.deserialize_any(UniqueContexts)
}

fn endpoints<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<PeerAddress>, D::Error> {
    let all = Vec::<String>::deserialize(from)?;
    if all.is_empty() {
        return Err(D::Error::custom("a context needs an endpoint"));
    }
    all.iter().map(|text| endpoint(text).map_err(D::Error::custom)).collect()
}

fn as_text<T: ToString, S: Serializer>(value: &Option<T>, to: S) -> Result<S::Ok, S::Error> {
    value.as_ref().map(ToString::to_string).serialize(to)
}

fn cluster_id<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ClusterId>, D::Error> {
    let text = String::deserialize(from)?;
    text.parse().map(Some).map_err(|_| D::Error::custom(format!("{text:?} is not a cluster id")))
}

fn rewrite_rate<'de, D: Deserializer<'de>>(from: D) -> Result<Option<RateLimit>, D::Error> {
    String::deserialize(from)?.parse().map(Some).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = "\
version: elastickv.contexts/v1
current: prod
contexts:
  prod:
    endpoints: [10.0.0.11:50051, 10.0.0.12:50051]
    tls-ca: ca.crt
    token-file: /run/token
    cluster-id: 07070707-0707-0707-0707-070707070707
    protected: true
    rewrite-rate: 20MiB/s
  dev:
    endpoints:
      - localhost:50051
";

    fn parse(text: &str) -> Result<ContextDocument, String> {
        ContextDocument::parse(text, Path::new("/home/me/.config/elastickv"))
    }

    #[test]
    fn documents_survive_a_round_trip() {
        let document = parse(EXAMPLE).unwrap();
        assert_eq!(parse(&document.text().unwrap()).unwrap(), document);
        assert_eq!(document.names().collect::<Vec<_>>(), ["dev", "prod"]);
        let prod = document.contexts.values().nth(1).unwrap();
        assert_eq!(prod.endpoints.len(), 2);
        assert!(prod.protected && prod.cluster_id.is_some());
        assert_eq!(prod.rewrite_rate, Some(RateLimit(Some(20 << 20))));
        // Paths are relative to the directory of the file.
        assert_eq!(prod.tls_ca.as_deref(), Some(Path::new("/home/me/.config/elastickv/ca.crt")));
        assert_eq!(prod.token_file.as_deref(), Some(Path::new("/run/token")));
    }

    #[test]
    fn an_empty_file_has_no_contexts() {
        for text in ["", "\n", "# nothing yet\n", "version: elastickv.contexts/v1\ncontexts:\n"] {
            assert_eq!(parse(text).unwrap(), ContextDocument::default(), "{text:?}");
        }
    }

    #[test]
    fn reports_unknown_keys_with_line_and_suggestion() {
        for (from, to, line, message) in [
            ("protected:", "protect:", 9, "\"protect\"; did you mean protected?"),
            ("endpoints:\n", "endpoint:\n", 12, "did you mean endpoints?"),
            ("current:", "curent:", 2, "did you mean current?"),
            ("token-file: /run/token", "token: s3cret", 7, "unknown key \"token\""),
        ] {
            let error = parse(&EXAMPLE.replacen(from, to, 1)).unwrap_err();
            assert!(error.starts_with(&format!("line {line}, column ")), "{error}");
            assert!(error.contains(message), "{error}");
            assert!(!error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn rejects_invalid_values() {
        for (from, to, message) in [
            ("current: prod", "current: prd", "did you mean prod?"),
            ("  dev:", "  prod:", "prod is defined twice"),
            ("  dev:", "  none:", "means no context"),
            ("20MiB/s", "fast", "is not a rate"),
            ("07070707-0707-0707-0707-070707070707", "c7e1", "is not a cluster id"),
            ("[10.0.0.11:50051, 10.0.0.12:50051]", "[]", "needs an endpoint"),
            ("localhost:50051", "localhost", "HOST:PORT"),
            ("contexts/v1", "contexts/v9", "elastickv.contexts/v1"),
            ("protected: true", "protected: perhaps", "boolean"),
        ] {
            let error = parse(&EXAMPLE.replacen(from, to, 1)).unwrap_err();
            assert!(error.contains(message), "{to}: {error}");
        }
    }
}
