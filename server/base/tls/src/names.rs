//! The identity in a certificate.

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{ClusterName, NodeName};
use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

const NODE_URI_PREFIX: &str = "elastickv:node:";

/// The subject alternative name that identifies a node. It contains the name of the cluster and not its id, because
/// certificates are issued before the cluster exists.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{NODE_URI_PREFIX}{cluster}/{name}")]
pub struct NodeUri {
    pub cluster: ClusterName,
    pub name: NodeName,
}

impl NodeUri {
    fn parse(after_prefix: &str) -> Option<Self> {
        let (cluster, name) = after_prefix.split_once('/')?;
        Some(Self { cluster: cluster.parse().ok()?, name: name.parse().ok()? })
    }

    /// Fails if the node belongs to another cluster.
    pub fn check_cluster(&self, expected: &ClusterName) -> Result<(), String> {
        if self.cluster == *expected || SafetyRule::ClusterCertificates.is_disabled() {
            return Ok(());
        }
        Err(format!("the certificate of {} is for cluster {}, not for {expected}", self.name, self.cluster))
    }
}

/// The names in a certificate, and its expiry time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateNames {
    /// `None` in a client certificate.
    pub node: Option<NodeUri>,
    /// The common name of the subject.
    pub common: Option<String>,
    pub not_after_ms: u64,
}

impl CertificateNames {
    /// Parses a certificate. Ambiguous names are an error.
    pub fn read(der: &[u8]) -> Result<Self, String> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(|error| error.to_string())?;
        Ok(Self {
            node: node(&certificate)?,
            common: common(&certificate)?,
            not_after_ms: not_after_ms(&certificate),
        })
    }
}

/// When the first of some certificates expires. Ignores those that cannot be parsed.
pub(crate) fn first_expiry_ms<'a>(certificates: impl Iterator<Item = &'a CertificateDer<'a>>) -> Option<u64> {
    let parsed = certificates.filter_map(|der| X509Certificate::from_der(der).ok());
    parsed.map(|(_, certificate)| not_after_ms(&certificate)).min()
}

fn not_after_ms(certificate: &X509Certificate<'_>) -> u64 {
    u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0).saturating_mul(1000)
}

fn node(certificate: &X509Certificate<'_>) -> Result<Option<NodeUri>, String> {
    let names = certificate.subject_alternative_name().map_err(|error| error.to_string())?;
    let names = names.map_or_default(|extension| extension.value.general_names.as_slice());
    let mut nodes = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => uri.strip_prefix(NODE_URI_PREFIX),
        _ => None,
    });
    match (nodes.next(), nodes.next()) {
        (Some(_), Some(_)) => Err("it contains the names of several nodes".to_owned()),
        (Some(name), None) => NodeUri::parse(name)
            .map(Some)
            .ok_or_else(|| format!("its URI must have the form {NODE_URI_PREFIX}CLUSTER/NAME")),
        (None, _) => Ok(None),
    }
}

fn common(certificate: &X509Certificate<'_>) -> Result<Option<String>, String> {
    let mut names = certificate.subject().iter_common_name();
    match (names.next(), names.next()) {
        (Some(_), Some(_)) => Err("its subject has more than one common name".to_owned()),
        (Some(name), None) => Ok(name.as_str().ok().map(str::to_owned)),
        (None, _) => Ok(None),
    }
}
