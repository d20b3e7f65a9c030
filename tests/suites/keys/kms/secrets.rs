//! Credentials, tokens and keys must not appear in any output, even if the KMS quotes a request in an error.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsService::{self, Pkcs11, Vault};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::process::run;
use elastickv_tests::scale;
use elastickv_tests::wait::TIMEOUT;

use super::outages::wait_for_reason;
use super::servers::{HTTP_SERVICES, KEK, KmsServers, uri};
use super::softhsm::{PIN, WRONG_PIN};
use crate::keys::admin::{endpoints, output_of};
use crate::keys::common::{encrypt, stop_all};

/// With the fault `echo`, the KMS returns an error that contains this text and a copy of the request.
const ECHO: &str = "cannot handle";
/// Up to two calls precede the first call that contains a key. One call logs in, and the other reads the key type.
const CALLS_BEFORE_ENCRYPT: usize = 2;

/// Pairs of a source (such as a command line) and the text that it produced.
type Outputs = Vec<(String, String)>;

pub async fn check_all(servers: &KmsServers) -> Result<()> {
    let mut outputs = Outputs::new();
    for service in HTTP_SERVICES {
        let mut is_quoted = false;
        for after in 0..=CALLS_BEFORE_ENCRYPT {
            servers.set_fault(service, "echo", after).await?;
            let output = admin_output(servers, &format!("kms check {}", uri(service, KEK))).await?;
            is_quoted |= output.1.contains(ECHO);
            outputs.push(output);
        }
        ensure!(is_quoted, "no error quotes the message of {service:?}: {outputs:?}");
        servers.set_fault(service, "pass", 0).await?;
    }
    let static_token: String = servers.control("vault-token").await?;
    for fault in ["echo", "pass"] {
        servers.set_fault(Vault, fault, 0).await?;
        let mut command = servers.admin(&format!("kms check {}", uri(Vault, KEK)))?;
        command.env("VAULT_TOKEN", &static_token);
        outputs.push(("a static token".to_owned(), text_of(command).await?));
    }
    let uri = servers.uri(Pkcs11, KEK);
    outputs.push(admin_output(servers, &format!("kms check {uri}")).await?);
    outputs.push(admin_output(servers, &format!("kms check {uri}&pin-value={PIN}")).await?);
    for &service in scale::pick(&[Vault, Pkcs11][..], &KmsService::ALL) {
        collect_from_node(servers, service, &mut outputs).await?;
    }
    let mut secrets: Vec<String> = servers.control("secrets").await?;
    secrets.extend([PIN, WRONG_PIN, &static_token].map(String::from));
    let leaks = find(&secrets, &outputs);
    ensure!(leaks.is_empty(), "secrets were found: {leaks:#?}");
    // Control: the search must find credentials that the test has put into a text on purpose.
    for name in ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "VAULT_SECRET_ID", "AZURE_CLIENT_SECRET"] {
        let planted =
            vec![("control".to_owned(), format!("a line with {} in it", servers.environment[name]))];
        ensure!(find(&secrets, &planted).len() == 1, "the search does not find {name}");
    }
    Ok(())
}

/// Returns the lines that contain a secret.
fn find(secrets: &[String], outputs: &Outputs) -> Vec<String> {
    let mut found = Vec::new();
    for (source, text) in outputs {
        for secret in secrets.iter().filter(|secret| text.contains(*secret)) {
            found.extend(
                text.lines().filter(|line| line.contains(secret)).map(|line| format!("{source}: {line}")),
            );
        }
    }
    found
}

async fn admin_output(servers: &KmsServers, line: &str) -> Result<(String, String)> {
    Ok((line.to_owned(), text_of(servers.admin(line)?).await?))
}

async fn text_of(command: Command) -> Result<String> {
    let output = output_of(command).await?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Collects the output of a node. The node first uses the KMS successfully. Then it restarts with the fault `echo`, or
/// with a wrong PIN if the KMS is an HSM.
async fn collect_from_node(servers: &KmsServers, service: KmsService, outputs: &mut Outputs) -> Result<()> {
    let filter = "info,elastickv=trace,ureq=trace,reqsign=trace";
    let config = ClusterConfig::on_tmpfs("kms-secrets").nodes(1).setting("log-level", filter);
    let cluster = servers.start_cluster(config, service).await?;
    encrypt(&cluster).await?;
    stop_all(&cluster).await?;
    let reason = if service == Pkcs11 {
        servers.hsm().set_pin(WRONG_PIN)?;
        "does not try the same PIN again"
    } else {
        // Let the first call (the login) succeed, so that the later requests contain a token.
        servers.set_fault(service, "echo", 1).await?;
        ECHO
    };
    cluster.start_all()?;
    let node = &cluster.nodes()[0];
    outputs.push(("/readyz".to_owned(), wait_for_reason(node, reason).await?));
    let (bundle, log) = (cluster.scratch().join("bundle.tar.gz"), node.process.config().log);
    let support = format!("support-bundle --out {} --log {}", bundle.display(), log.display());
    for line in ["encryption status -o json", &support] {
        outputs.push(admin_output(servers, &format!("{line} --endpoint {}", endpoints(&cluster))).await?);
    }
    outputs.push(("the bundle".to_owned(), run(Command::new("tar").arg("-xzOf").arg(bundle))?));
    outputs.push(("/metrics".to_owned(), node.http("/metrics").await?.body));
    let process = node.process.id().context("the node has stopped")?;
    outputs.push(("the arguments".to_owned(), fs::read_to_string(format!("/proc/{process}/cmdline"))?));
    match service {
        Pkcs11 => servers.hsm().set_pin(PIN)?,
        _ => servers.set_fault(service, "pass", 0).await?,
    }
    cluster.settle(TIMEOUT).await?;
    // `ureq_proto` logs raw requests in rows of 16 bytes. The search would miss a secret that is split across rows.
    ensure!(!node.process.log().contains("ureq_proto"), "the log contains raw HTTP traffic");
    outputs.push(("the log".to_owned(), node.process.log()));
    cluster.finish().await
}
