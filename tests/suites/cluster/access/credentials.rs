//! Authentication and authorization of clients and nodes.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_proto::v1::peer_client::PeerClient;
use elastickv_tests::certificates::{CertificateFiles, CertificateSpec, TestCa, replace_file};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::http;
use elastickv_tests::process::{Process, ProcessConfig, describe_exit};
use elastickv_tests::transcripts::tls_flags;
use elastickv_tests::wait::{self, TIMEOUT};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::revocation;
use crate::cluster::admin::{expect, list, run, succeed, text};
use crate::cluster::common::{put, rejected, tls_client, wait_for_log};
use crate::cluster::diagnostics::reports::unpack;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn callers_need_valid_credentials_and_the_right_role() -> Result<()> {
    let cluster = ClusterConfig::new("credentials").with_tls().encrypted().start().await?;
    tokio::try_join!(check_certificates(&cluster), check_slow_handshake(&cluster))?;
    check_tokens(&cluster).await?;
    check_role_changes(&cluster).await?;
    revocation::revoked_roles_end_running_calls(&cluster).await?;
    check_http_access(&cluster).await?;
    check_node_certificates(&cluster).await?;
    check_history_and_audit(&cluster).await?;
    cluster.finish().await
}

async fn check_certificates(cluster: &Cluster) -> Result<()> {
    let authority = cluster.authority()?;
    let owner = tls_flags(authority, authority.owner());
    let status = succeed(cluster, &format!("{owner} cluster status")).await?;
    ensure!(list(&status["members"]).len() == 3, "{status}");
    succeed(cluster, &format!("{owner} kv put colour blue")).await?;

    let issue = |file, spec| authority.issue(file, &spec).map(|pair| tls_flags(authority, &pair));
    let anonymous = |ca: &TestCa| format!("--tls-ca {}", ca.certificate().display());
    let other = TestCa::new(&authority.dir().join("other"))?;
    let (write, unknown_caller, tls_error) = ("kv put colour red", (6, "EK-1101"), (5, "EK-1014"));
    for (flags, line, (exit, error)) in [
        (anonymous(authority), "cluster status", unknown_caller),
        (anonymous(authority), write, unknown_caller),
        (issue("stranger", CertificateSpec::client("stranger"))?, "kv get colour", unknown_caller),
        (issue("expired", CertificateSpec::client("owner").valid(-7200..-3600))?, write, tls_error),
        (issue("early", CertificateSpec::client("owner").valid(3600..7200))?, write, tls_error),
        (tls_flags(authority, other.owner()), write, tls_error),
        (anonymous(&other), write, tls_error),
        (format!("{owner} --tls-server-name n1.example.com"), write, tls_error),
        // These clients do not use TLS.
        (String::new(), "cluster status", tls_error),
        (String::new(), write, tls_error),
    ] {
        expect(cluster, &format!("{flags} {line}"), exit, error).await?;
    }
    let stored = succeed(cluster, &format!("{owner} kv get colour")).await?;
    ensure!(stored["data"]["value"]["text"] == "blue", "{stored}");
    Ok(())
}

/// A busy client starts its handshake long after it has connected.
async fn check_slow_handshake(cluster: &Cluster) -> Result<()> {
    let stream = tokio::net::TcpStream::connect(cluster.nodes()[0].http_address).await?;
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let connector = tokio_rustls::TlsConnector::from(cluster.authority()?.http_client_config(None)?);
    let mut stream = connector.connect("localhost".try_into()?, stream).await?;
    stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    ensure!(status == *b"HTTP/1.1 200", "{}", status.escape_ascii());
    Ok(())
}

/// A Python client that was not written for elastickv also works with TLS.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Python"]
async fn a_python_client_works_with_tls() -> Result<()> {
    let interpreter = elastickv_tests::python::environment()?;
    let cluster = ClusterConfig::on_tmpfs("python-tls").with_tls().start().await?;
    let authority = cluster.authority()?;
    let (ca, CertificateFiles { certificate, key }) = (authority.certificate(), authority.owner());
    let address = cluster.nodes()[0].address.to_string();
    crate::cluster::reflection::run_python_client(interpreter, &address, &[&ca, key, certificate]).await?;
    cluster.finish().await
}

async fn check_tokens(cluster: &Cluster) -> Result<()> {
    let authority = cluster.authority()?;
    let dir = authority.dir().display();
    let created = succeed(cluster, &format!("certs token reader --dir {dir}")).await?;
    let file = authority.dir().join("reader.token");
    let flags = format!("--tls-ca {} --token-file {}", authority.certificate().display(), file.display());
    expect(cluster, &format!("{flags} kv get colour"), 6, "EK-1101").await?;
    let entry = created["data"]["access_entry"].as_str().context("no entry for the access file")?;
    let list = created["data"]["access_list"].as_str().context("no list for the entry")?;
    authority.allow(&format!("{list}:\n{entry}\n"))?;
    // Each node reloads the access file independently.
    wait::until_true("all nodes to accept the token", TIMEOUT, || async {
        run(cluster, &format!("{flags} cluster status")).await.is_ok_and(|(exit, _)| exit == 0)
    })
    .await?;
    succeed(cluster, &format!("{flags} kv get colour")).await?;
    let refused = expect(cluster, &format!("{flags} kv put colour red"), 6, "EK-1102").await?;
    ensure!(text(&refused["error"]["message"]).contains("the role write"), "{refused}");
    check_bundle_without_token(cluster, &flags, &file).await?;
    // If a client sends a token, the server ignores the certificate. So a wrong token is rejected even with the owner's
    // certificate.
    replace_file(&file, b"wrong\n")?;
    let both = format!("{} --token-file {}", tls_flags(authority, authority.owner()), file.display());
    expect(cluster, &format!("{both} kv get colour"), 6, "EK-1101").await?;
    // The client never sends a token without TLS. It also refuses a token file that other users can read.
    expect(cluster, &format!("--token-file {} kv get colour", file.display()), 2, "EK-0001").await?;
    fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
    expect(cluster, &format!("{flags} kv get colour"), 2, "EK-1103").await?;
    Ok(())
}

/// Create a support bundle as a caller without access to settings and metrics. A log file contains the caller's token.
/// The bundle must not contain that token.
async fn check_bundle_without_token(cluster: &Cluster, flags: &str, file: &Path) -> Result<()> {
    let token = fs::read_to_string(file)?.trim().to_owned();
    let (log, out, dir) =
        (file.with_extension("log"), file.with_extension("tar.gz"), file.with_extension("bundle"));
    fs::write(&log, format!("2026-11-01T08:14:03.007Z  INFO elastickv::test: a line with {token} in it\n"))?;
    let line = format!("{flags} support-bundle --out {} --log {}", out.display(), log.display());
    let report = succeed(cluster, &line).await?;
    let left_out = list(&report["data"]["left_out"]);
    ensure!(left_out.iter().any(|entry| entry["what"] == "settings and metrics of n1"), "{report}");
    unpack(&out, &dir)?;
    let bundled_log = fs::read_to_string(dir.join("logs/1-reader.log"))?;
    ensure!(bundled_log.contains("a line with [left out] in it"), "{bundled_log}");
    ensure!(!fs::read_to_string(dir.join("status.json"))?.contains(&token), "the status contains the token");
    Ok(())
}

async fn check_role_changes(cluster: &Cluster) -> Result<()> {
    let authority = cluster.authority()?;
    let alice = authority.issue("alice", &CertificateSpec::client("alice"))?;
    let node = &cluster.nodes()[0];
    let client = tls_client(cluster, node, Some(&alice))?;
    let wait_for_put = async |reason: &str| {
        let has_result = async || match put(&client, "alice", "was here").await {
            Ok(_) => reason.is_empty(),
            Err(error) => error.is(reason),
        };
        wait::until_true("the roles to take effect", TIMEOUT, has_result).await
    };
    wait_for_put("Unauthenticated").await?;
    authority.allow("  - { name: alice, roles: [write] }\n")?;
    wait_for_put("").await?;
    // The change also applies to the open connection.
    authority.allow("  - { name: alice, roles: [read] }\n")?;
    wait_for_put("NotPermitted").await?;
    replace_file(&authority.access_file(), b"certificates: [{ name: alice, roles: [root] }]\n")?;
    wait_for_log(&node.process, "cannot load the new access file").await?;
    wait_for_put("NotPermitted").await?;
    authority.allow("")?;
    wait_for_put("Unauthenticated").await
}

async fn check_http_access(cluster: &Cluster) -> Result<()> {
    let authority = cluster.authority()?;
    let node = &cluster.nodes()[0];
    let address = node.http_address.to_string();
    let anonymous = authority.http_client_config(None)?;
    ensure!(http::get_with_tls(&address, "/healthz", anonymous.clone(), None).await?.status == 200);
    ensure!(http::get_with_tls(&address, "/readyz", anonymous.clone(), None).await?.status == 200);
    let rejected = http::get_with_tls(&address, "/metrics", anonymous.clone(), None).await?;
    ensure!(rejected.status == 401 && !rejected.body.contains("elastickv_"), "{rejected:?}");
    ensure!(http::get_with_tls(&address, "/metrics", anonymous, Some("wrong")).await?.status == 401);
    let owner = authority.http_client_config(Some(authority.owner()))?;
    let response = http::get_with_tls(&address, "/metrics", owner, None).await?;
    ensure!(response.status == 200 && response.body.contains("elastickv_"));
    ensure!(http::get(&address, "/healthz").await.is_err(), "the server answers without TLS");
    Ok(())
}

/// A client certificate cannot be used for calls between nodes. A node certificate is valid only for the node that it
/// names.
async fn check_node_certificates(cluster: &Cluster) -> Result<()> {
    let authority = cluster.authority()?;
    let n1 = &cluster.nodes()[0];
    let peer = |pair| tls_client(cluster, n1, Some(pair)).map(|client| PeerClient::new(client.channel()));
    rejected(peer(authority.owner())?.identify(v1::IdentifyRequest {}).await, "NotPermitted")?;
    let second = authority.issue("second", &CertificateSpec::node("n2"))?;
    let response = peer(&second)?.identify(v1::IdentifyRequest {}).await?.into_inner();
    ensure!(response.node_name == "n1", "the node reports the name {}", response.node_name);
    let envelope = v1::Envelope { from_node: "n3".to_owned(), ..Default::default() };
    let vote = v1::VoteRequest { envelope: Some(envelope), ..Default::default() };
    let error = rejected(peer(&second)?.pre_vote(vote).await, "NotPermitted")?;
    ensure!(error.message.contains("node:n2"), "{error}");

    // A node must not start with the certificate of another node. The cluster must not accept a node whose certificate
    // is from another CA.
    let n4 = elastickv_tests::ports::free()?;
    let certificate = authority.issue("n4", &CertificateSpec::node("n2"))?;
    let prepare_node = |certificate: &CertificateFiles, ca: &TestCa| {
        let data_dir = cluster.scratch().join("n4");
        let mut arguments: Vec<std::ffi::OsString> = vec![
            "--node-name=n4".into(),
            "--cluster-name=test".into(),
            "--join".into(),
            format!("--data-dir={}", data_dir.display()).into(),
            format!("--listen={n4}").into(),
            "--storage-reserve=16MiB".into(),
        ];
        arguments.extend(ca.arguments(certificate));
        let (name, log) = ("n4".to_owned(), cluster.scratch().join("n4.log"));
        Process::new(ProcessConfig { name, arguments, log, ..n1.process.config() })
    };
    let wrong = prepare_node(&certificate, authority);
    wrong.start()?;
    let exit = describe_exit(wrong.wait_for_exit(TIMEOUT).await?);
    ensure!(
        exit == "exit code 3" && wrong.log().contains("TlsFilesUnusable"),
        "{exit}\n{}",
        wrong.log_tail()
    );
    let other = TestCa::new(&authority.dir().join("elsewhere"))?;
    let foreign = prepare_node(&other.issue("n4", &CertificateSpec::node("n4"))?, &other);
    foreign.start()?;
    wait_for_log(&foreign, "waiting for an invitation").await?;
    let owner = tls_flags(authority, authority.owner());
    let refused = expect(cluster, &format!("{owner} cluster add n4={n4} --no-wait"), 5, "EK-1010").await?;
    wait_for_log(&foreign, "a TLS handshake failed").await?;
    ensure!(text(&refused["error"]["message"]).contains("invalid peer certificate"), "{refused}");
    foreign.kill()?;

    // The same holds for a certificate of the right CA, but of another cluster.
    let spec = CertificateSpec { cluster: Some("other"), ..CertificateSpec::node("n4") };
    let foreign = prepare_node(&authority.issue("n4", &spec)?, authority);
    foreign.start()?;
    foreign.wait_for_exit(TIMEOUT).await?;
    ensure!(foreign.log().contains("is for cluster other, not for test"), "{}", foreign.log_tail());
    foreign.change(|config| config.arguments[1] = "--cluster-name=other".into());
    foreign.start()?;
    wait::until("the leader to reject the certificate", TIMEOUT, async || {
        let refused =
            expect(cluster, &format!("{owner} cluster add n4={n4} --no-wait"), 5, "EK-1010").await?;
        ensure!(text(&refused["error"]["message"]).contains("is for cluster other"), "{refused}");
        Ok(())
    })
    .await?;
    foreign.kill()?;
    let members = succeed(cluster, &format!("{owner} cluster status")).await?;
    ensure!(list(&members["members"]).len() == 3, "{members}");
    Ok(())
}

async fn check_history_and_audit(cluster: &Cluster) -> Result<()> {
    let authority = cluster.authority()?;
    let owner = tls_flags(authority, authority.owner());
    succeed(cluster, &format!("{owner} encryption bootstrap --yes --expect-cluster test")).await?;
    let history = succeed(cluster, &format!("{owner} encryption history")).await?;
    let actor = &history["data"]["operations"][0]["actor"];
    ensure!(actor == "certificate:owner", "{history}");
    authority.allow("  - { name: watcher, roles: [read] }\n")?;
    let watcher = tls_flags(authority, &authority.issue("watcher", &CertificateSpec::client("watcher"))?);
    wait::until("the watcher to be rejected because of its role", TIMEOUT, || async {
        expect(cluster, &format!("{watcher} cluster drain n1"), 6, "EK-1102").await
    })
    .await?;
    let logs: String = cluster.nodes().iter().map(|node| node.process.log()).collect();
    let lines: Vec<_> = logs.lines().filter(|line| line.contains(" audit ")).collect();
    let logged = |call: &str, actor: &str, result: &str| {
        let fields = [format!("call={call:?}"), format!("actor={actor:?}"), format!("result={result:?}")];
        lines.iter().any(|line| fields.iter().all(|field| line.contains(field)))
    };
    ensure!(logged("/EncryptionAdmin/BootstrapEncryption", "certificate:owner", "Ok"), "{lines:#?}");
    ensure!(logged("/elastickv.v1.Cluster/Drain", "certificate:watcher", "NotPermitted"), "{lines:#?}");
    Ok(())
}
