//! `kms check` must accept a valid key of each service. For each invalid input, it must name the problem.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Result, ensure};
use elastickv_kek::kms::KmsProblem::{
    self, Ambiguous, ClockSkew, CredentialsRejected, KeyDeleted, KeyDisabled, KeyNotFound, NoCredentials,
    NoModule, NoToken, NotBuilt, PermissionDenied, Settings, Unreachable, WrongAccount, WrongKeyType,
    WrongPin, WrongRegion,
};
use elastickv_kek::kms::KmsService::{self, Aws, Azure, Gcp, Pkcs11, Vault};
use elastickv_tests::certificates::TestCa;
use elastickv_tests::workspace;

use super::secrets;
use super::servers::{KEK, KmsServers, uri};
use super::softhsm::{MODULE, PIN, WRONG_PIN};
use crate::keys::admin::expect_status;

const EXIT_KEK_UNUSABLE: i32 = 12;
const CLOSED_PORT: &str = "http://127.0.0.1:1";
const REMOTE_HTTP: Option<&str> = Some("http://kms.example.com");

const BAD_KEYS: [(&[KmsService], &str, KmsProblem); 14] = [
    (&KmsService::ALL, "forbidden", PermissionDenied),
    (&KmsService::ALL, "missing", KeyNotFound),
    (&KmsService::ALL, "wrong-type", WrongKeyType),
    (&[Vault], "derived", WrongKeyType),
    (&[Aws, Gcp, Azure], "disabled", KeyDisabled),
    (&[Aws, Gcp], "deleted", KeyDeleted),
    (&[Azure], "deleted", KeyNotFound),
    (&[Azure], "symmetric", WrongKeyType),
    (&[Azure], "other-tenant", WrongAccount),
    (&[Aws, Gcp], "other-region", WrongRegion),
    (&[Aws], "clock-behind", ClockSkew),
    (&[Aws], "clock-ahead", ClockSkew),
    (&[Pkcs11], "encrypt-only", PermissionDenied),
    (&[Pkcs11], "twice", Ambiguous),
];

/// The expected prefixes of the fields `identity` and `key_state`. Vault reports an unknown identity, because the
/// policy of its role does not allow `lookup-self`.
const DESCRIPTIONS: [(KmsService, &str, &str); 4] = [
    (Aws, "arn:aws:sts::123456789012:assumed-role/node", "Enabled, SYMMETRIC_DEFAULT"),
    (Gcp, "node@p.iam.gserviceaccount.com", "ENABLED, GOOGLE_SYMMETRIC_ENCRYPTION"),
    (Vault, "unknown (permission denied: auth/token/lookup-self", "version 1, aes256-gcm96"),
    (Azure, "principal node in tenant tenant", "enabled, RSA"),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs key management services"]
async fn kms_check_names_each_problem_and_no_output_contains_a_secret() -> Result<()> {
    let mut servers = KmsServers::start(&KmsService::ALL).await?;
    // One test runs all these checks, because starting the servers takes several seconds.
    secrets::check_all(&servers).await?;
    check_descriptions(&servers).await?;
    check_static_vault_token(&servers).await?;
    servers.connect_to_vault_directly();
    for service in KmsService::ALL {
        let document =
            expect_status(servers.admin(&format!("kms check {}", servers.uri(service, KEK)))?, 0).await?;
        let report = &document["data"];
        ensure!(report["context_bound"] == true && report["kek"]["provider"] == service.scheme(), "{report}");
    }
    for (services, name, problem) in BAD_KEYS {
        for &service in services {
            check_problem(&servers, &servers.uri(service, name), None, problem).await?;
        }
    }
    check_problem(&servers, &uri(Aws, KEK).replace("eu-west-1", "us-east-2"), None, KeyNotFound).await?;
    check_hsm(&servers).await?;
    check_problem(&servers, &uri(Aws, KEK).replace("123456789012", "999999999999"), None, WrongAccount)
        .await?;
    check_bad_variables(&servers).await
}

async fn check_descriptions(servers: &KmsServers) -> Result<()> {
    for (service, identity, key_state) in DESCRIPTIONS {
        let line = format!("kms check {}", uri(service, KEK));
        servers.set_fault(service, "pass", 0).await?;
        let report = &expect_status(servers.admin(&line)?, 0).await?["data"];
        let begins_with =
            |field: &str, text: &str| report[field].as_str().is_some_and(|it| it.starts_with(text));
        ensure!(begins_with("identity", identity) && begins_with("key_state", key_state), "{report}");
        // The last KMS call only fetches details for the report. If that call fails, the command must still succeed.
        servers.set_fault(service, "echo", servers.calls(service).await?.0 - 1).await?;
        let document = expect_status(servers.admin(&line)?, 0).await?;
        let is_unknown =
            |field: &str| document["data"][field].as_str().is_some_and(|it| it.starts_with("unknown ("));
        // Some providers fetch the key state and the identity concurrently, so either call can be the last one. With
        // Vault, the identity is always unknown, so only the key state shows the failure.
        ensure!(is_unknown("key_state") || (service != Vault && is_unknown("identity")), "{document}");
        let document = document.to_string();
        let secrets: Vec<String> = servers.control("secrets").await?;
        ensure!(!secrets.iter().any(|secret| document.contains(secret)), "a secret was found: {document}");
        servers.set_fault(service, "pass", 0).await?;
    }
    Ok(())
}

/// With a static Vault token, `kms check` must suggest AppRole, even if the token has not expired yet.
async fn check_static_vault_token(servers: &KmsServers) -> Result<()> {
    let token: String = servers.control("vault-token").await?;
    for (token, status, text) in
        [(&*token, 0, "token expires in"), ("old", EXIT_KEK_UNUSABLE, "may have expired")]
    {
        let mut command = servers.admin(&format!("kms check {}", uri(Vault, KEK)))?;
        command.env("VAULT_TOKEN", token);
        let document = expect_status(command, status).await?.to_string();
        ensure!(document.contains(text) && document.contains("use AppRole"), "{document}");
    }
    Ok(())
}

async fn check_hsm(servers: &KmsServers) -> Result<()> {
    let uri = servers.uri(Pkcs11, KEK);
    let check = async |uri: &str| expect_status(servers.admin(&format!("kms check {uri}"))?, 0).await;
    // A URI can name the key by its label or by its id. Both URIs must select the same key.
    let id = check(&uri).await?["data"]["kek"]["key"].as_str().unwrap_or_default().to_owned();
    ensure!(id.starts_with("token=ekv;id=%"), "{id}");
    ensure!(check(&uri.replace("token=ekv;object=kek", &id)).await?["data"]["kek"]["key"] == id);
    for (part, replacement, problem) in [
        (MODULE, "/missing.so", NoModule),
        ("token=ekv", "token=missing", NoToken),
        ("pin-source=", "pin-source=/missing", NoCredentials),
    ] {
        check_problem(servers, &uri.replace(part, replacement), None, problem).await?;
    }
    servers.hsm().set_pin(WRONG_PIN)?;
    check_problem(servers, &uri, None, WrongPin).await?;
    servers.hsm().set_pin(PIN)?;
    // The debug build of `elastickv-admin` has no PKCS#11 support.
    if workspace::profile() == "debug" && std::env::var_os("ELASTICKV_ADMIN_BIN").is_none() {
        let mut plain = Command::new(workspace::plain_admin()?);
        plain.args(["kms", "check", &uri]);
        let document = expect_status(plain, EXIT_KEK_UNUSABLE).await?.to_string();
        ensure!(document.contains(&NotBuilt.to_string()), "{document}");
    }
    Ok(())
}

async fn check_bad_variables(servers: &KmsServers) -> Result<()> {
    let other_ca = TestCa::new(&servers.dir().join("other-ca"))?.certificate();
    for (service, name, value, problem) in [
        (Aws, "AWS_ACCESS_KEY_ID", None, NoCredentials),
        (Aws, "AWS_SESSION_TOKEN", Some("wrong"), CredentialsRejected),
        (Aws, "AWS_SESSION_TOKEN", Some("expired"), CredentialsRejected),
        (Aws, "AWS_SECRET_ACCESS_KEY", Some("wrong"), CredentialsRejected),
        (Aws, "AWS_ENDPOINT_URL_KMS", REMOTE_HTTP, Settings),
        (Gcp, "GOOGLE_SCOPE", Some("none"), NoCredentials),
        (Gcp, "GOOGLE_SCOPE", Some("revoked"), CredentialsRejected),
        (Gcp, "GOOGLE_SCOPE", Some("expired"), CredentialsRejected),
        (Gcp, "GOOGLE_SCOPE", Some("clock"), ClockSkew),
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
    check_azure_logins(servers).await?;
    check_token_outages(servers).await
}

/// If no client secret is set, the Azure provider uses the App Service identity or the login of the `az` program.
async fn check_azure_logins(servers: &KmsServers) -> Result<()> {
    const CANARY: &str = "canary-of-a-failed-login";
    let bin = servers.dir().join("azure-cli");
    std::fs::create_dir(&bin)?;
    let script = "#!/bin/sh\necho $TEST_AZ_TOKEN\necho $TEST_AZ_TOKEN >&2\n[ $AZURE_TENANT_ID = tenant ]\n";
    std::fs::write(bin.join("az"), script)?;
    std::fs::set_permissions(bin.join("az"), std::fs::Permissions::from_mode(0o755))?;
    let endpoint = format!("{}/msi/token", servers.environment["AZURE_AUTHORITY_HOST"]);
    let (app_service, cli) = (("IDENTITY_ENDPOINT", &*endpoint), ("PATH", &*bin.to_string_lossy()));
    let secret = &*servers.environment["AZURE_CLIENT_SECRET"];
    for (variables, status) in [
        (vec![app_service, ("IDENTITY_HEADER", secret)], 0),
        (vec![app_service, ("IDENTITY_HEADER", CANARY)], EXIT_KEK_UNUSABLE),
        (vec![cli], 0),
        (vec![cli, ("AZURE_TENANT_ID", "other"), ("TEST_AZ_TOKEN", CANARY)], EXIT_KEK_UNUSABLE),
    ] {
        let mut command = servers.admin(&format!("kms check {}", uri(Azure, KEK)))?;
        command.env_remove("AZURE_CLIENT_SECRET").envs(variables);
        let document = expect_status(command, status).await?.to_string();
        ensure!(!document.contains(CANARY), "{document}");
    }
    Ok(())
}

/// If a token service is down, the problem must be reported as `Unreachable` and not as missing credentials.
async fn check_token_outages(servers: &KmsServers) -> Result<()> {
    for (service, name, value) in [
        (Aws, "AWS_CONTAINER_CREDENTIALS_FULL_URI", CLOSED_PORT),
        (Gcp, "GOOGLE_SCOPE", "down"),
        (Azure, "AZURE_POD_IDENTITY_AUTHORITY_HOST", CLOSED_PORT),
    ] {
        let mut command = servers.admin(&format!("kms check {}", uri(service, KEK)))?;
        command.env(name, value).env_remove("AWS_ACCESS_KEY_ID").env_remove("AZURE_CLIENT_SECRET");
        let document = expect_status(command, EXIT_KEK_UNUSABLE).await?.to_string();
        ensure!(document.contains(&Unreachable.to_string()), "{service:?}: {document}");
    }
    Ok(())
}

/// `variable` is the name and the value of an environment variable. If the value is `None`, the variable is removed.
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
        document.contains(&problem.to_string()) && document.contains(problem.remedy()),
        "{uri} with {variable:?}: expected {problem}: {document}"
    );
    Ok(())
}
