//! Reloads a node's certificate and its trusted certificate authorities while connections use them.
//!
//! Changes are detected by content, not by modification time, so no change is missed. New files are validated together
//! before they are used. The key must match the certificate, and the chain must lead to the new authority. The
//! certificate must be valid for this node at the current time. While an operator replaces the files one by one, the
//! validation fails, and the old files stay in use.
//!
//! A partly written file, such as a truncated list of authorities, may look valid. Therefore new files are used only
//! after two consecutive checks have found the same content.
//!
//! The node can also install a renewed certificate itself (ADR 120). It keeps its key, so one rename is the whole change.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use elastickv_sys::private_files;
use elastickv_types::{ClusterName, NodeName};
use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::names::first_expiry_ms;
use crate::node_verifier::NodeVerifier;
use crate::pem_files::{self, PemContents};
use crate::{CertificateNames, CertificatePaths, ClientExpiries, NodeUri, TlsError};

/// The result of checking the files for changes.
#[derive(Debug)]
pub enum ReloadResult {
    Unchanged,
    Replaced,
    /// The new files are invalid, and the old ones stay in use. Reported once per change.
    Rejected(TlsError),
}

/// When the certificates in use expire, in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Expiries {
    pub node_ms: u64,
    /// `None` if the client ports present the certificate of the node.
    pub client_ports_ms: Option<u64>,
    /// The first of the trusted authorities and of the node's intermediates.
    pub authority_ms: Option<u64>,
}

/// Everything derived from one version of the files.
#[derive(Debug)]
struct LoadedFiles {
    contents: PemContents,
    grpc: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    redis: Arc<ServerConfig>,
    aws: Arc<ServerConfig>,
    clients: Arc<dyn ClientCertVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
    not_after_ms: u64,
    /// Equals `not_after_ms` unless the client ports have their own certificate.
    client_ports_not_after_ms: u64,
    authority_not_after_ms: Option<u64>,
    /// Increases with each replacement.
    generation: u64,
}

#[derive(Debug)]
pub struct ReloadingCertificates {
    paths: CertificatePaths,
    me: NodeUri,
    provider: Arc<CryptoProvider>,
    loaded: ArcSwap<LoadedFiles>,
    /// The last rejected content. It prevents repeated reports of one error. `Some(None)` means unreadable files.
    rejected: Mutex<Option<Option<PemContents>>>,
    /// New content that has been seen once. It is used only if the next check finds it again.
    candidate: Mutex<Option<PemContents>>,
    /// Held while the files are checked or changed, so that older content never replaces newer content.
    changing: Mutex<()>,
    clients: ClientExpiries,
}

impl ReloadingCertificates {
    /// The first certificate determines the cluster. Later certificates must be for the same cluster.
    pub fn load(paths: CertificatePaths, me: NodeName, now_ms: u64) -> Result<Self, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let contents = PemContents::read(&paths)?;
        let me = NodeUri { cluster: cluster_of(&paths.certificate, &contents.certificate)?, name: me };
        let loaded = LoadedFiles::validate(contents, &paths, &me, &provider, now_ms, 0)?;
        let loaded = ArcSwap::from_pointee(loaded);
        Ok(Self {
            paths,
            me,
            provider,
            loaded,
            rejected: Mutex::default(),
            candidate: Mutex::default(),
            changing: Mutex::default(),
            clients: ClientExpiries::default(),
        })
    }

    /// The URI in the certificate of this node.
    pub fn me(&self) -> &NodeUri {
        &self.me
    }

    /// Checks the files for changes.
    pub fn reload(&self, now_ms: u64) -> ReloadResult {
        let _changing = self.changing.lock();
        let current = self.loaded.load_full();
        let (contents, validated) = match PemContents::read(&self.paths) {
            Ok(contents) if contents == current.contents => {
                *self.rejected.lock() = None;
                *self.candidate.lock() = None;
                return ReloadResult::Unchanged;
            }
            Ok(contents) if self.candidate.lock().as_ref() != Some(&contents) => {
                *self.candidate.lock() = Some(contents);
                return ReloadResult::Unchanged;
            }
            Ok(contents) => {
                let Self { paths, me, provider, .. } = self;
                let loaded = LoadedFiles::validate(
                    contents.clone(),
                    paths,
                    me,
                    provider,
                    now_ms,
                    current.generation + 1,
                );
                (Some(contents), loaded.and_then(|loaded| loaded.check_successor(&current, paths, now_ms)))
            }
            Err(error) => (None, Err(error)),
        };
        match validated {
            Ok(loaded) => {
                self.loaded.store(Arc::new(loaded));
                *self.rejected.lock() = None;
                ReloadResult::Replaced
            }
            Err(error) => match self.rejected.lock().replace(contents.clone()) {
                Some(before) if before == contents => ReloadResult::Unchanged,
                _ => ReloadResult::Rejected(error),
            },
        }
    }

    /// The certificate of this node in DER format, without its intermediates.
    pub fn own_certificate(&self) -> Vec<u8> {
        self.loaded.load().chain.first().map_or_default(|own| own.to_vec())
    }

    /// Fails if the certificate file belongs to another tool. Blocks the thread.
    pub fn check_replaceable(&self) -> Result<(), TlsError> {
        private_files::check_replaceable(&self.paths.certificate).map_err(|cause| self.not_replaceable(cause))
    }

    fn not_replaceable(&self, cause: std::io::Error) -> TlsError {
        TlsError::NotReplaceable { path: self.paths.certificate.clone(), cause }
    }

    /// Replaces the certificate file, and uses it at once. The certificate must pass all checks of a reload, with the
    /// current key and authorities. Blocks the thread.
    pub fn install(&self, pem: Vec<u8>, now_ms: u64) -> Result<(), TlsError> {
        let _changing = self.changing.lock();
        let (loaded, is_on_disk) = self.validate_new(pem, now_ms)?;
        if !is_on_disk {
            private_files::replace(&self.paths.certificate, &loaded.contents.certificate)
                .map_err(|cause| self.not_replaceable(cause))?;
        }
        self.loaded.store(Arc::new(loaded));
        *self.rejected.lock() = None;
        Ok(())
    }

    /// The preview of [`Self::install`]. Blocks the thread.
    pub fn check_installable(&self, pem: Vec<u8>, now_ms: u64) -> Result<(), TlsError> {
        let (_, is_on_disk) = self.validate_new(pem, now_ms)?;
        if is_on_disk { Ok(()) } else { self.check_replaceable() }
    }

    /// Also returns whether the file already has the certificate. The command may share a directory with the node.
    fn validate_new(&self, pem: Vec<u8>, now_ms: u64) -> Result<(LoadedFiles, bool), TlsError> {
        let Self { paths, me, provider, .. } = self;
        if pem.len() as u64 > pem_files::MAX_FILE_BYTES {
            return Err(TlsError::certificate(&paths.certificate, "it is too long"));
        }
        let current = self.loaded.load_full();
        let contents = PemContents { certificate: pem, ..current.contents.clone() };
        let loaded = LoadedFiles::validate(contents, paths, me, provider, now_ms, current.generation + 1)?;
        // The next start uses the files on disk, so they must be the ones that were validated.
        let mut on_disk = PemContents::read(paths)?;
        let old = std::mem::replace(&mut on_disk.certificate, loaded.contents.certificate.clone());
        if on_disk != loaded.contents {
            return Err(TlsError::FilesChanged);
        }
        Ok((loaded, old == on_disk.certificate))
    }

    /// Whether the files on disk are invalid and differ from the files in use.
    pub fn has_rejected_files(&self) -> bool {
        self.rejected.lock().is_some()
    }

    pub fn accepts(&self, chain: &[CertificateDer<'_>], now_ms: u64) -> bool {
        let Some((own, intermediates)) = chain.split_first() else { return false };
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
        self.loaded.load().clients.verify_client_cert(own, intermediates, now).is_ok()
    }

    /// The public keys of the trusted authorities.
    pub fn authority_keys(&self) -> Vec<Vec<u8>> {
        self.loaded.load().roots.roots.iter().map(|root| root.subject_public_key_info.to_vec()).collect()
    }

    /// The time at which the first of the certificates in use expires.
    pub fn not_after_ms(&self) -> u64 {
        let loaded = self.loaded.load();
        loaded.not_after_ms.min(loaded.client_ports_not_after_ms)
    }

    pub fn expiries(&self) -> Expiries {
        let loaded = self.loaded.load();
        Expiries {
            node_ms: loaded.not_after_ms,
            client_ports_ms: self.paths.client_ports.is_some().then_some(loaded.client_ports_not_after_ms),
            authority_ms: loaded.authority_not_after_ms,
        }
    }

    pub fn client_expiries(&self) -> &ClientExpiries {
        &self.clients
    }

    /// The version of the files in use. Existing connections may have been made with an earlier version.
    pub fn generation(&self) -> u64 {
        self.loaded.load().generation
    }

    /// The settings of a gRPC listener.
    pub fn grpc_config(&self) -> Arc<ServerConfig> {
        self.loaded.load().grpc.clone()
    }

    /// The settings of the listeners for DynamoDB, SQS and S3. They ask for no client certificate, because a browser
    /// would open a dialog.
    pub fn aws_config(&self) -> Arc<ServerConfig> {
        self.loaded.load().aws.clone()
    }

    /// The settings of the listener for metrics and probes.
    pub fn http_config(&self) -> Arc<ServerConfig> {
        self.loaded.load().http.clone()
    }

    /// The settings of a Redis listener. The Redis protocol has no ALPN name.
    pub fn redis_config(&self) -> Arc<ServerConfig> {
        self.loaded.load().redis.clone()
    }

    /// The settings for a connection to the node with this name, at any address.
    pub fn client_config(&self, expected: &NodeName) -> Result<Arc<ClientConfig>, TlsError> {
        let loaded = self.loaded.load();
        let verifier = NodeVerifier {
            roots: loaded.roots.clone(),
            algorithms: self.provider.signature_verification_algorithms,
            expected: NodeUri { cluster: self.me.cluster.clone(), name: expected.clone() },
        };
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(TlsError::setup)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(loaded.chain.clone(), loaded.key.clone_key())
            .map_err(TlsError::setup)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}

fn cluster_of(path: &Path, pem: &[u8]) -> Result<ClusterName, TlsError> {
    let names = pem_files::certificates(path, pem)?.first().map(|own| CertificateNames::read(own));
    let names = names.transpose().map_err(|reason| TlsError::certificate(path, reason))?;
    let cluster = names.and_then(|names| names.node).map(|node| node.cluster);
    cluster.ok_or_else(|| TlsError::certificate(path, "it is not a node certificate"))
}

impl LoadedFiles {
    fn validate(
        contents: PemContents,
        paths: &CertificatePaths,
        me: &NodeUri,
        provider: &Arc<CryptoProvider>,
        now_ms: u64,
        generation: u64,
    ) -> Result<Self, TlsError> {
        let chain = pem_files::certificates(&paths.certificate, &contents.certificate)?;
        let key = pem_files::key(&paths.key, &contents.key)?;
        let roots = Arc::new(pem_files::roots(&paths.authority, &contents.authority)?);
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .allow_unauthenticated()
            .build()
            .map_err(|error| TlsError::certificate(&paths.authority, error))?;

        // The node uses this certificate as a server and as a client, so validate it for both roles.
        let invalid = |error: rustls::Error| TlsError::certificate(&paths.certificate, error);
        let missing = || TlsError::MissingPem { path: paths.certificate.clone(), what: "certificate" };
        let (own, intermediates) = chain.split_first().ok_or_else(missing)?;
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
        let algorithms = provider.signature_verification_algorithms;
        let verifier = NodeVerifier { roots: roots.clone(), algorithms, expected: me.clone() };
        verifier.validate(own, intermediates, now).map_err(invalid)?;
        clients.verify_client_cert(own, intermediates, now).map_err(invalid)?;

        let node = ServerCertificate::parse(
            (&paths.certificate, &contents.certificate),
            (&paths.key, &contents.key),
            provider,
        )?;
        let client_ports = match paths.client_ports.as_ref().zip(contents.client_ports.as_ref()) {
            Some(((path, key_path), (pem, key_pem))) => {
                ServerCertificate::parse((path, pem), (key_path, key_pem), provider)?
            }
            None => node.clone(),
        };
        let authorities = pem_files::certificates(&paths.authority, &contents.authority)?;
        Ok(Self {
            authority_not_after_ms: first_expiry_ms(authorities.iter().chain(intermediates)),
            grpc: node.config(clients.clone(), &[b"h2"])?,
            http: node.config(clients.clone(), &[b"http/1.1"])?,
            redis: client_ports.config(clients.clone(), &[])?,
            aws: client_ports.config(WebPkiClientVerifier::no_client_auth(), &[b"http/1.1"])?,
            not_after_ms: node.not_after_ms,
            client_ports_not_after_ms: client_ports.not_after_ms,
            contents,
            clients,
            chain,
            key,
            roots,
            generation,
        })
    }

    /// An expired certificate of the client ports never replaces a valid one. But it prevents neither a start nor the
    /// renewal of the node's certificate, because the members do not need it.
    fn check_successor(
        self,
        current: &Self,
        paths: &CertificatePaths,
        now_ms: u64,
    ) -> Result<Self, TlsError> {
        let is_valid = |files: &Self| now_ms < files.client_ports_not_after_ms;
        match &paths.client_ports {
            Some((path, _)) if is_valid(current) && !is_valid(&self) => {
                Err(TlsError::certificate(path, "it has expired"))
            }
            _ => Ok(self),
        }
    }
}

/// A chain and its key, which a listener presents.
#[derive(Clone)]
struct ServerCertificate {
    resolver: Arc<SingleCertAndKey>,
    provider: Arc<CryptoProvider>,
    not_after_ms: u64,
}

impl ServerCertificate {
    fn parse(
        (path, pem): (&Path, &[u8]),
        (key_path, key_pem): (&Path, &[u8]),
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        let certified = CertifiedKey::from_der(
            pem_files::certificates(path, pem)?,
            pem_files::key(key_path, key_pem)?,
            provider,
        )
        .map_err(|error| TlsError::key_mismatch(path, key_path, error))?;
        let names = CertificateNames::read(certified.end_entity_cert().map_err(TlsError::setup)?)
            .map_err(|reason| TlsError::certificate(path, reason))?;
        Ok(Self {
            resolver: Arc::new(certified.into()),
            provider: provider.clone(),
            not_after_ms: names.not_after_ms,
        })
    }

    fn config(
        &self,
        clients: Arc<dyn ClientCertVerifier>,
        protocols: &[&[u8]],
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(TlsError::setup)?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(self.resolver.clone());
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        // Without session resumption, every new connection is checked against the current authorities.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}
