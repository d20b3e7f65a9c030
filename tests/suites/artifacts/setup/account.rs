//! The clients of one user, for all five protocols.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use elastickv_tests::certificates::http_client_config;
use elastickv_tests::client::NodeClient;
use elastickv_tests::dynamodb::{Credentials, DynamoClient};
use elastickv_tests::http;
use elastickv_tests::redis::Connection;
use elastickv_tests::s3::S3Client;
use elastickv_tests::sqs::SqsClient;
use elastickv_tls::Dialer;
use rustls::ClientConfig;
use serde_json::Value;

use super::Trial;

/// Its methods take the position of a node, which begins at 0.
#[derive(Clone)]
pub struct Account {
    pub name: String,
    pub token: String,
    pub access_key: Credentials,
    pub client_port_tls: Arc<ClientConfig>,
    cluster_tls: Arc<ClientConfig>,
    dialer: Dialer,
    grpc_port: u16,
    redis_port: u16,
    dynamodb_port: u16,
    sqs_port: u16,
    s3_port: u16,
    http_port: u16,
}

pub fn address(node: usize, port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 11 + node as u8], port))
}

impl Trial {
    /// Returns the user and its secrets, for [`Self::account`].
    pub fn add_user(&self, name: &str, grants: &str) -> Result<Value> {
        self.run(&format!("user add {name} {grants} --access-key --certificate"))
    }

    /// The user may also come from a backup of another cluster.
    pub fn account(&self, user: &Value) -> Result<Account> {
        let text = |path| user.pointer(path).and_then(Value::as_str).with_context(|| user.to_string());
        let name = text("/user/name")?;
        self.run(&format!("certs client {name} --dir trial"))?;
        let dir = self.operator.home().join("trial");
        let [certificate, key] = ["crt", "key"].map(|extension| dir.join(name).with_extension(extension));
        let tls = http_client_config(&dir.join("ca.crt"), None)?;
        Ok(Account {
            name: name.to_owned(),
            token: text("/token")?.to_owned(),
            access_key: Credentials::new(text("/user/access_key_id")?, text("/secret_access_key")?),
            client_port_tls: tls.clone(),
            cluster_tls: tls,
            dialer: Dialer::load(&dir.join("ca.crt"), Some((&certificate, &key)), None)?,
            grpc_port: self.port,
            redis_port: self.redis_port,
            dynamodb_port: self.dynamodb_port,
            sqs_port: self.sqs_port,
            s3_port: self.s3_port,
            http_port: self.http_port,
        })
    }
}

impl Account {
    pub async fn redis(&self, node: usize) -> Result<Connection> {
        let mut connection =
            Connection::open_with_tls(address(node, self.redis_port), self.client_port_tls.clone()).await?;
        connection.run(&format!("AUTH {}", self.token)).await?;
        Ok(connection)
    }

    pub fn dynamodb(&self, node: usize) -> DynamoClient {
        DynamoClient::new(address(node, self.dynamodb_port))
            .with_credentials(self.access_key.clone())
            .with_tls(self.client_port_tls.clone())
    }

    pub fn sqs(&self, node: usize) -> SqsClient {
        SqsClient::new(address(node, self.sqs_port))
            .with_credentials(self.access_key.clone())
            .with_tls(self.client_port_tls.clone())
    }

    pub fn s3(&self, node: usize) -> S3Client {
        S3Client::new(address(node, self.s3_port))
            .with_credentials(self.access_key.clone())
            .with_tls(self.client_port_tls.clone())
    }

    pub fn grpc(&self, node: usize) -> Result<NodeClient> {
        NodeClient::with_tls(&address(node, self.grpc_port).to_string(), &self.dialer)
    }

    pub async fn http(&self, node: usize, path: &str) -> Result<http::HttpResponse> {
        let address = address(node, self.http_port).to_string();
        http::get_with_tls(&address, path, self.cluster_tls.clone(), Some(&self.token)).await
    }
}
