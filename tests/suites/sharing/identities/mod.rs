//! Clients log in with the tokens of Kubernetes, and credentials end.

mod commands;
mod kubernetes;
mod refusals;
mod sdks;

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::replace_file;
use elastickv_tests::dynamodb::Credentials;
use elastickv_tests::redis::Connection;
use elastickv_tests::s3::{Response, S3Client};
use serde_json::Value;

pub use self::kubernetes::Kubernetes;
use super::SharedCluster;
use crate::artifacts::setup::address;

const AUDIENCE: &str = "elastickv";
const ACCOUNTS: &str = "system:serviceaccount:default";
const ROLE: &str = "arn:aws:iam::123456789012:role/shop";

/// A cluster that maps the service account `web` to the user `shop`.
struct TrustingCluster {
    cluster: SharedCluster,
    kubernetes: Kubernetes,
}

/// Temporary credentials.
struct AwsSession {
    key: Credentials,
    token: String,
}

impl TrustingCluster {
    async fn start(label: &str, max_session: &str) -> Result<Self> {
        let cluster = SharedCluster::start(label).await?;
        let kubernetes = Kubernetes::start(cluster.trial.operator.home()).await?;
        kubernetes.publish_keys().await?;
        let started = Self { cluster, kubernetes };
        started.run("user add shop all=*")?;
        started.trust(max_session)?;
        started.map("web")?;
        Ok(started)
    }

    fn run(&self, line: &str) -> Result<Value> {
        self.cluster.trial.run(line)
    }

    fn trust(&self, max_session: &str) -> Result<Value> {
        let Kubernetes { url, ca, .. } = &self.kubernetes;
        self.run(&format!("user issuer set k8s {url} --ca-file {} --max-session {max_session}", ca.display()))
    }

    fn map(&self, account: &str) -> Result<Value> {
        self.run(&format!("user issuer map k8s sub={ACCOUNTS}:{account} --audience {AUDIENCE} --user shop"))
    }

    fn unmap(&self, account: &str) -> Result<Value> {
        self.run(&format!("user issuer unmap k8s sub={ACCOUNTS}:{account} --audience {AUDIENCE}"))
    }

    fn write(&self, file: &str, content: &str) -> Result<()> {
        replace_file(&self.cluster.trial.operator.home().join(file), content.as_bytes())
    }

    fn grpc_address(&self, node: usize) -> SocketAddr {
        address(node, self.cluster.trial.port)
    }

    /// Runs a command with no other credential than the token, and returns its document.
    fn run_with_token(&self, node: usize, token: &str, line: &str) -> Result<Value> {
        self.write("token", token)?;
        let flags = format!("--context none --endpoint {} --tls-ca trial/ca.crt", self.grpc_address(node));
        self.cluster.trial.operator.run_json(&format!("{line} {flags} --token-file token"))
    }

    /// `None` if the node refuses the token.
    async fn redis(&self, node: usize, token: &str) -> Result<Option<Connection>> {
        let tls = self.cluster.public_ca.http_client_config(None)?;
        let mut connection =
            Connection::open_with_tls(address(node, self.cluster.trial.redis_port), tls).await?;
        let reply = connection.call(&["AUTH", token]).await?;
        if reply.is_error("WRONGPASS") {
            return Ok(None);
        }
        reply.success().map(|_| Some(connection))
    }

    fn s3(&self, node: usize) -> Result<S3Client> {
        let tls = self.cluster.public_ca.http_client_config(None)?;
        Ok(S3Client::new(address(node, self.cluster.trial.s3_port)).with_tls(tls))
    }

    async fn assume_role(&self, node: usize, token: &str) -> Result<Response> {
        let form = format!(
            "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={ROLE}&RoleSessionName=test\
             &WebIdentityToken={token}"
        );
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        self.s3(node)?.call_anonymously("POST /", &headers, form.as_bytes()).await
    }

    async fn begin_session(&self, node: usize, token: &str) -> Result<AwsSession> {
        let response = self.assume_role(node, token).await?.success()?;
        let key = Credentials::new(&response.first("AccessKeyId")?, &response.first("SecretAccessKey")?);
        Ok(AwsSession { key, token: response.first("SessionToken")? })
    }

    /// All nodes must agree.
    async fn accepts_session(&self, session: &AwsSession) -> Result<bool> {
        let mut accepted = Vec::new();
        for node in 0..3 {
            let mut client = self.s3(node)?.with_credentials(session.key.clone());
            let response = client.call("GET /", &[("x-amz-security-token", &session.token)], "").await?;
            if response.status != 200 {
                response.expect_error("InvalidAccessKeyId")?;
            }
            accepted.push(response.status == 200);
        }
        agreed(&accepted).context("the nodes disagree about temporary credentials")
    }

    /// gRPC, Redis and STS must agree.
    async fn accepts_token(&self, token: &str) -> Result<bool> {
        let document = self.run_with_token(0, token, "kv put greeting hello")?;
        ensure!(document["ok"] == true || document["error"]["name"] == "Unauthenticated", "{document}");
        let response = self.assume_role(2, token).await?;
        if response.status != 200 {
            let code = response.first("Code")?;
            ensure!(
                ["InvalidIdentityToken", "ExpiredTokenException", "AccessDenied"].contains(&&*code),
                "{code}"
            );
        }
        let accepted =
            [document["ok"] == true, self.redis(1, token).await?.is_some(), response.status == 200];
        agreed(&accepted).with_context(|| format!("gRPC, Redis and STS disagree: {accepted:?}"))
    }
}

fn agreed(answers: &[bool]) -> Option<bool> {
    answers.first().copied().filter(|first| answers.iter().all(|answer| answer == first))
}
