//! Fetches the public keys of the trusted issuers, with OpenID Connect Discovery (ADR 119).
//!
//! Each node fetches them regularly, and when a token names an unknown key. It stores changed keys for all nodes. After
//! an error, the stored keys stay in use.

use std::sync::Arc;
use std::time::Duration;

use elastickv_access::{Issuer, IssuerKeys, IssuerSettings};
use elastickv_store::{Store, UserError};
use elastickv_sys::task;
use elastickv_sys::worker::WorkerError;
use futures_util::future::join_all;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::Value;
use tokio::time::timeout;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// A key that the issuer has withdrawn is accepted for at most this time.
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// A fetch has two requests, and must end before the call of an operator does.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
const MAX_QUOTED_CHARACTERS: usize = 200;

pub fn start(store: &Store) {
    if store.access().requires_authentication() {
        store.supervisor().start("issuer keys", refresh_regularly(store.clone()));
    }
}

async fn refresh_regularly(store: Store) {
    let worker = store.supervisor().worker("issuer keys");
    let requests = store.users().key_requests();
    let mut pause = RETRY_INTERVAL;
    loop {
        let is_requested = timeout(pause, requests.wait_for_request()).await.is_ok();
        let issuers = store.users().issuers();
        pause = REFRESH_INTERVAL;
        for result in join_all(issuers.iter().map(|issuer| refresh(&store, issuer))).await {
            if worker.record_step(result).is_none() {
                pause = RETRY_INTERVAL;
            }
        }
        worker.end_round();
        if is_requested {
            requests.mark_served();
        }
    }
}

async fn refresh(store: &Store, issuer: &Issuer) -> Result<(), WorkerError> {
    let keys = fetch(&issuer.settings).await.map_err(|cause| {
        WorkerError::permanent(format!("the stored keys of the issuer {} stay in use: {cause}", issuer.name))
    })?;
    if keys == issuer.keys {
        return Ok(());
    }
    store.users().store_issuer_keys(issuer, &keys).await.map_err(|error| match error {
        UserError::Store(error) => error.into(),
        error => WorkerError::permanent(error),
    })
}

pub async fn fetch(settings: &IssuerSettings) -> Result<IssuerKeys, String> {
    let settings = settings.clone();
    task::blocking(move || discover(&settings)).await.map_err(|error| error.to_string())?
}

fn discover(settings: &IssuerSettings) -> Result<IssuerKeys, String> {
    let agent = agent(&settings.ca)?;
    let url = format!("{}/.well-known/openid-configuration", settings.url.trim_end_matches('/'));
    let configuration = get_json(&agent, &url)?;
    let text = |name: &str| configuration.get(name).and_then(Value::as_str).unwrap_or_default();
    if text("issuer") != settings.url {
        return Err(format!("{url} describes the issuer {}", quoted(text("issuer"))));
    }
    let keys_url = text("jwks_uri");
    IssuerKeys::parse(&get_json(&agent, keys_url)?).map_err(|cause| format!("{}: {cause}", quoted(keys_url)))
}

/// For a text that comes from the issuer.
fn quoted(text: &str) -> String {
    format!("{:?}", String::from_iter(text.chars().take(MAX_QUOTED_CHARACTERS)))
}

fn agent(ca: &str) -> Result<Agent, String> {
    let roots = if ca.is_empty() {
        rustls_native_certs::load_native_certs().certs
    } else {
        CertificateDer::pem_slice_iter(ca.as_bytes()).flatten().collect()
    };
    if roots.is_empty() {
        return Err("the node has no CA certificate for the issuer; give one in PEM format".to_owned());
    }
    let roots = roots.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::Specific(Arc::new(roots)))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .https_only(true)
        .timeout_global(Some(REQUEST_TIMEOUT))
        .user_agent("elastickv");
    Ok(config.build().into())
}

fn get_json(agent: &Agent, url: &str) -> Result<Value, String> {
    let read =
        || agent.get(url).call()?.into_body().into_with_config().limit(MAX_RESPONSE_BYTES).read_to_vec();
    let body = read().map_err(|error| format!("cannot read {}: {error}", quoted(url)))?;
    serde_json::from_slice(&body).map_err(|_| format!("{} is not JSON", quoted(url)))
}
