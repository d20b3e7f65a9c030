//! `kms check` accepts a good key of each service, and names the problem of each bad input.

use anyhow::{Result, ensure};
use elastickv_kek::kms::KmsProblem::{
    self, CredentialsRejected, KeyDeleted, KeyDisabled, KeyNotFound, NoCredentials, PermissionDenied,
    Settings, Unreachable, WrongKeyType,
};
use elastickv_kek::kms::KmsService::{self, Aws, Azure, Gcp, Vault};
use elastickv_tests::certificates::TestCa;

use super::secrets;
use super::servers::{KEK, KmsServers, uri};
use crate::admin::expect_status;

const EXIT_KEK_UNUSABLE: i32 = 12;
const REMOTE_HTTP: Option<&str> = Some("http://kms.example.com");

const BAD_KEYS: [(&[KmsService], &str, KmsProblem); 7] = [
    (&KmsService::ALL, "forbidden", PermissionDenied),
    (&KmsService::ALL, "missing", KeyNotFound),
    (&KmsService::ALL, "wrong-type", WrongKeyType),
    (&[Vault], "derived", WrongKeyType),
    (&[Aws, Gcp, Azure], "disabled", KeyDisabled),
    (&[Aws, Gcp], "deleted", KeyDeleted),
    (&[Azure], "deleted", KeyNotFound),
];

#[tokio::test(flavor = "multi_thread")]
async fn kms_check_names_each_problem_and_no_output_contains_a_secret() -> Result<()> {
    let Some(mut servers) = KmsServers::start(&KmsService::ALL).await? else { return Ok(()) };
    // These checks are part of this test, because starting all servers takes several seconds.
    secrets::check_all(&servers).await?;
    servers.connect_to_vault_directly();
    for service in KmsService::ALL {
        let document = expect_status(servers.admin(&format!("kms check {}", uri(service, KEK)))?, 0).await?;
        let report = &document["data"];
        ensure!(report["context_bound"] == true && report["kek"]["provider"] == service.scheme(), "{report}");
    }
    for (services, name, problem) in BAD_KEYS {
        for &service in services {
            check_problem(&servers, &uri(service, name), None, problem).await?;
        }
    }
    check_problem(&servers, &uri(Aws, KEK).replace("eu-west-1", "us-east-2"), None, KeyNotFound).await?;
    check_bad_variables(&servers).await
}

async fn check_bad_variables(servers: &KmsServers) -> Result<()> {
    let other_ca = TestCa::new(&servers.dir().join("other-ca"))?.certificate();
    let metadata = |path| format!("{}/{path}", servers.environment["GCE_METADATA_HOST"]);
    let (no_account, revoked) = (metadata("none"), metadata("revoked"));
    for (service, name, value, problem) in [
        (Aws, "AWS_ACCESS_KEY_ID", None, NoCredentials),
        (Aws, "AWS_SESSION_TOKEN", Some("wrong"), CredentialsRejected),
        (Aws, "AWS_SECRET_ACCESS_KEY", Some("wrong"), CredentialsRejected),
        (Aws, "AWS_ENDPOINT_URL_KMS", REMOTE_HTTP, Settings),
        (Gcp, "GCE_METADATA_HOST", Some(&no_account), NoCredentials),
        (Gcp, "GCE_METADATA_HOST", Some(&revoked), CredentialsRejected),
        (Gcp, "CLOUDSDK_API_ENDPOINT_OVERRIDES_CLOUDKMS", REMOTE_HTTP, Settings),
        (Vault, "VAULT_ROLE_ID", None, NoCredentials),
        (Vault, "VAULT_TOKEN", Some("wrong"), CredentialsRejected),
        (Vault, "VAULT_SECRET_ID", Some("wrong"), CredentialsRejected),
        (Vault, "VAULT_CACERT", other_ca.to_str(), Unreachable),
        (Vault, "VAULT_ADDR", REMOTE_HTTP, Settings),
        (Azure, "AZURE_CLIENT_SECRET", None, NoCredentials),
        (Azure, "AZURE_CLIENT_SECRET", Some("wrong"), CredentialsRejected),
        (Azure, "AZURE_KEYVAULT_ENDPOINT", REMOTE_HTTP, Settings),
        (Azure, "AZURE_AUTHORITY_HOST", REMOTE_HTTP, Settings),
    ] {
        check_problem(servers, &uri(service, KEK), Some((name, value)), problem).await?;
    }
    Ok(())
}

/// `variable` is set, or removed if it has no value.
async fn check_problem(
    servers: &KmsServers,
    uri: &str,
    variable: Option<(&str, Option<&str>)>,
    problem: KmsProblem,
) -> Result<()> {
    let mut command = servers.admin(&format!("kms check {uri}"))?;
    match variable {
        Some((name, Some(value))) => command.env(name, value),
        Some((name, None)) => command.env_remove(name),
        None => &mut command,
    };
    let document = expect_status(command, EXIT_KEK_UNUSABLE).await?.to_string();
    ensure!(
        document.contains(&problem.to_string()),
        "{uri} with {variable:?}: expected {problem}: {document}"
    );
    Ok(())
}
