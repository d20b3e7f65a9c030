//! Names of clusters and nodes, and network addresses of nodes.

use crate::FullNodeId;

const MAX_NAME_BYTES: usize = 63;
const MAX_ADDRESS_BYTES: usize = 255;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("a name must not be empty")]
    Empty,
    #[error("{text:?} is longer than {limit} bytes")]
    TooLong { text: String, limit: usize },
    #[error(
        "{text:?} contains {found:?}; use letters, digits, '.', '_' and '-', and start with a letter or digit"
    )]
    InvalidCharacter { text: String, found: char },
    #[error("{text:?} is not an address of the form host:port")]
    NotHostPort { text: String },
}

fn check_name(text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty);
    }
    if text.len() > MAX_NAME_BYTES {
        return Err(NameError::TooLong { text: text.to_owned(), limit: MAX_NAME_BYTES });
    }
    let invalid = text.char_indices().find(|&(at, letter)| {
        let inside = at > 0 && matches!(letter, '.' | '_' | '-');
        !letter.is_ascii_alphanumeric() && !inside
    });
    match invalid {
        Some((_, found)) => Err(NameError::InvalidCharacter { text: text.to_owned(), found }),
        None => Ok(()),
    }
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $check:path) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
        #[debug("{_0:?}")]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                $check(text)?;
                Ok(Self(text.to_owned()))
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;

            fn try_from(text: String) -> Result<Self, NameError> {
                $check(&text)?;
                Ok(Self(text))
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0
            }
        }
    };
}

name!(
    /// The name of a node. The name cannot be reused for another data directory.
    NodeName,
    check_name
);
name!(
    /// The name of a cluster. Operators type the name to confirm irreversible steps.
    ClusterName,
    check_name
);
name!(
    /// The address of a node: `host:port` or `[IPv6 address]:port`.
    PeerAddress,
    check_address
);

impl NodeName {
    pub fn full_id(&self) -> FullNodeId {
        FullNodeId::of_name(&self.0)
    }
}

fn check_address(text: &str) -> Result<(), NameError> {
    if text.len() > MAX_ADDRESS_BYTES {
        return Err(NameError::TooLong { text: text.to_owned(), limit: MAX_ADDRESS_BYTES });
    }
    let refused = || NameError::NotHostPort { text: text.to_owned() };
    let (host, port) = text.rsplit_once(':').ok_or_else(refused)?;
    let port: u16 = port.parse().map_err(|_| refused())?;
    let bare_v6 = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    let invalid = host.chars().any(|letter| letter.is_whitespace() || letter == '/' || letter == '@');
    if host.is_empty() || port == 0 || bare_v6 || invalid {
        return Err(refused());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_allow_only_certain_characters() {
        for good in ["n1", "prod-tokyo", "a.b_c-9", &"x".repeat(63)] {
            assert!(good.parse::<NodeName>().is_ok(), "{good}");
        }
        for bad in ["", "-n1", "n 1", "n/1", "ü", &"x".repeat(64)] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn addresses_need_host_and_port() {
        for good in ["127.0.0.1:1", "[::1]:50051", "db-3.internal:65535"] {
            assert!(good.parse::<PeerAddress>().is_ok(), "{good}");
        }
        for bad in ["", "host", "host:", ":1", "host:0", "host:65536", "::1:5", "http://a:1", "a b:1"] {
            assert!(bad.parse::<PeerAddress>().is_err(), "{bad}");
        }
    }
}
