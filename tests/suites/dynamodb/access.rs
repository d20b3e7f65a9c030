//! TLS, signatures, roles and the limits of the DynamoDB port.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::certificates::replace_file;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::dynamodb::{Credentials, DynamoClient, Response};
use elastickv_tests::transcripts::tls_flags;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{http, process, python, workspace};
use jiff::Timestamp;
use rustls::pki_types::ServerName;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::dynamodb::common::{patient_config, simple_table};

const READER: &str = "reader";
const WRITER: &str = "writer";
const NEW_SECRET: &str = "the-secret-of-the-reader-after-its-rotation";
const ACCESS_KEYS: &str = "access_keys:
  - { name: reader, secret_file: reader.secret, roles: [read] }
  - { name: writer, secret_file: writer.secret, roles: [read, write] }
";
const BOTO3: &str = "import boto3, sys
db = boto3.client('dynamodb', 'eu-west-1', endpoint_url=sys.argv[1], verify=sys.argv[2],
                  aws_access_key_id=sys.argv[3], aws_secret_access_key=sys.argv[4])
print(db.get_item(TableName='things', Key={'pk': {'S': 'a'}})['Item']['colour']['S'])";
/// More than one page of the RPC.
const TABLES: usize = 30;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn clients_need_tls_a_signature_and_a_role() -> Result<()> {
    let cluster = start(patient_config("dynamodb-access")).await?;
    let stalled = tokio::spawn(stall(&cluster).await?);
    check_signatures(&cluster).await?;
    check_roles(&cluster).await?;
    check_limits(&cluster).await?;
    check_listing(&cluster).await?;
    check_metrics(&cluster).await?;
    check_secrets_and_reload(&cluster).await?;
    stalled.await??;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_a_missing_signature_check_is_detected() -> Result<()> {
    let cluster = start(patient_config("dynamodb-unsigned").setting("testing-without", "signatures")).await?;
    let error = check_signatures(&cluster).await.err().context("the missing check was not detected")?;
    ensure!(format!("{error:#}").starts_with("a wrong secret: status 200"), "{error:#}");
    cluster.abandon();
    Ok(())
}

async fn start(config: ClusterConfig) -> Result<Cluster> {
    let cluster = config.nodes(1).with_tls().prepare().await?;
    for name in [READER, WRITER] {
        admin(&format!("certs access-key {name} --dir {}", cluster.authority()?.dir().display()))?;
    }
    cluster.authority()?.allow(ACCESS_KEYS)?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    let mut writer = client(&cluster, credentials(&cluster, WRITER)?)?;
    writer.create_table(simple_table("things")).await?;
    writer
        .run("PutItem", json!({"TableName": "things", "Item": {"pk": {"S": "a"}, "colour": {"S": "blue"}}}))
        .await?;
    Ok(cluster)
}

async fn check_signatures(cluster: &Cluster) -> Result<()> {
    let (writer, now) = (credentials(cluster, WRITER)?, Timestamp::now());
    let sign = |credentials: &Credentials, minutes: i64| {
        let at = Timestamp::from_second(now.as_second() + minutes * 60)?;
        let request = credentials.signed_request("db", "GetItem", item_key().to_string().as_bytes(), at);
        anyhow::Ok(String::from_utf8(request)?)
    };
    let (valid, mut client) = (sign(&writer, 0)?, client(cluster, writer.clone())?);
    client.send(valid.as_bytes()).await?.success()?;
    let (invalid, unknown) = ("InvalidSignatureException", "UnrecognizedClientException");
    for (what, request, exception) in [
        ("a wrong secret", sign(&Credentials::new(WRITER, NEW_SECRET), 0)?, invalid),
        ("swapped id and secret", sign(&Credentials::new(&writer.secret_access_key, WRITER), 0)?, unknown),
        ("another body", valid.replace("\"a\"", "\"b\""), invalid),
        ("another operation", valid.replace(".GetItem", ".DeleteItem"), invalid),
        ("an old signature", sign(&writer, -30)?, invalid),
        ("a signature from the future", sign(&writer, 30)?, invalid),
        ("no signature", valid.replace("authorization:", "other:"), "MissingAuthenticationTokenException"),
    ] {
        expect(client.send(request.as_bytes()).await?, exception).context(what)?;
    }
    let plaintext = cluster.nodes()[0].dynamodb().with_credentials(writer).call("GetItem", &item_key()).await;
    ensure!(plaintext.is_err(), "a client without TLS has received {plaintext:?}");
    Ok(())
}

async fn check_roles(cluster: &Cluster) -> Result<()> {
    let mut reader = client(cluster, credentials(cluster, READER)?)?;
    let delete = "DELETE FROM things WHERE pk = 'a'";
    for (operation, body) in [
        ("DeleteItem", item_key()),
        ("TransactWriteItems", json!({"TransactItems": [{"Delete": item_key()}]})),
        ("DeleteTable", json!({"TableName": "things"})),
        ("ExecuteStatement", json!({"Statement": delete})),
        ("BatchExecuteStatement", json!({"Statements": [{"Statement": delete}]})),
    ] {
        expect(reader.call(operation, &body).await?, "AccessDeniedException").context(operation)?;
    }
    let found = reader.run("ExecuteStatement", json!({"Statement": "SELECT colour FROM things"})).await?;
    ensure!(found["Items"] == json!([{"colour": {"S": "blue"}}]), "{found}");
    for words in [
        ["access-key:writer", "CreateTable", "result=\"Ok\""],
        ["access-key:reader", "DeleteTable", "NotPermitted"],
    ] {
        let is_logged = |log: String| log.lines().any(|line| words.iter().all(|word| line.contains(word)));
        wait::until_true("an audit line", TIMEOUT, || async { is_logged(cluster.nodes()[0].process.log()) })
            .await?;
    }
    Ok(())
}

async fn check_limits(cluster: &Cluster) -> Result<()> {
    let mut writer = client(cluster, credentials(cluster, WRITER)?)?;
    let body = " ".repeat((16 << 20) + 1);
    let oversized = format!("POST / HTTP/1.1\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    writer.run("GetItem", item_key()).await?;
    let response = writer.send(oversized.as_bytes()).await?;
    ensure!(response.status == 413, "{response:?}");
    let health = writer.send(b"GET / HTTP/1.1\r\n\r\n").await?.success()?;
    ensure!(health.as_str().is_some_and(|text| text.starts_with("healthy: ")), "{health}");
    Ok(())
}

/// Sends half a request. The returned future waits until the node closes the connection.
async fn stall(cluster: &Cluster) -> Result<impl Future<Output = Result<()>> + use<>> {
    let (address, config) =
        (cluster.nodes()[0].dynamodb_address, cluster.authority()?.http_client_config(None)?);
    let name = ServerName::IpAddress(address.ip().into());
    let mut stream = TlsConnector::from(config).connect(name, TcpStream::connect(address).await?).await?;
    stream.write_all(b"POST / HTTP/1.1\r\ncontent-length: 2\r\n\r\n{").await?;
    stream.flush().await?;
    Ok(async move {
        let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
        closed.map(drop).context("the node keeps the connection of a stalled client")
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Python"]
async fn boto3_works_with_tls_and_an_access_key() -> Result<()> {
    let interpreter = python::environment()?;
    let cluster = start(patient_config("dynamodb-boto3")).await?;
    let mut command = Command::new(interpreter);
    command.args(["-c", BOTO3, &format!("https://{}", cluster.nodes()[0].dynamodb_address)]);
    command
        .arg(cluster.authority()?.certificate())
        .arg(READER)
        .arg(credentials(&cluster, READER)?.secret_access_key);
    let output = process::run(command.env("no_proxy", "*"))?;
    ensure!(output.trim() == "blue", "{output}");
    cluster.finish().await
}

async fn check_listing(cluster: &Cluster) -> Result<()> {
    let mut writer = client(cluster, credentials(cluster, WRITER)?)?;
    for number in 1..TABLES {
        let mut table = simple_table(&format!("other-{number:02}"));
        let (keys, projection) = (&table["KeySchema"], json!({"ProjectionType": "ALL"}));
        table["GlobalSecondaryIndexes"] =
            json!([{"IndexName": "copy", "KeySchema": keys, "Projection": projection}]);
        writer.run("CreateTable", table).await?;
    }
    let ttl = json!({"Enabled": true, "AttributeName": "until"});
    writer.run("UpdateTimeToLive", json!({"TableName": "things", "TimeToLiveSpecification": ttl})).await?;
    let (authority, address) = (cluster.authority()?, cluster.nodes()[0].address);
    let flags = tls_flags(authority, authority.owner());
    let report = admin(&format!("dynamodb list --endpoint {address} --timeout 30s --deadline 60s {flags}"))?;
    let (tables, keys) = (&report["data"]["tables"], json!([{"name": "pk", "type": "S"}]));
    let things = json!({
        "name": "things", "status": "ACTIVE", "keys": keys, "items": "1", "bytes": "13", "ttl_attribute": "until",
        "indexes": [],
    });
    let index =
        json!({"name": "copy", "global": true, "status": "ACTIVE", "keys": keys, "items": "0", "bytes": "0"});
    ensure!(tables[TABLES - 1] == things && tables[0]["indexes"] == json!([index]), "{tables}");
    Ok(())
}

async fn check_metrics(cluster: &Cluster) -> Result<()> {
    let (authority, address) = (cluster.authority()?, cluster.nodes()[0].http_address.to_string());
    let config = authority.http_client_config(Some(authority.owner()))?;
    let page = http::get_with_tls(&address, "/metrics", config, None).await?.body;
    for line in [
        r#"requests_total{operation="PutItem",result="Ok"} 1"#,
        r#"requests_total{operation="DeleteTable",result="AccessDeniedException"} 1"#,
        r#"requests_total{operation="Unknown",result="RequestTooLarge"} 1"#,
        r#"request_seconds_count{operation="PutItem"} 1"#,
    ] {
        ensure!(page.contains(&format!("\nelastickv_dynamodb_{line}\n")), "the metrics lack {line}");
    }
    Ok(())
}

async fn check_secrets_and_reload(cluster: &Cluster) -> Result<()> {
    let (reader, writer) = (credentials(cluster, READER)?, credentials(cluster, WRITER)?);
    let get = async |credentials: &Credentials| {
        client(cluster, credentials.clone())?.call("GetItem", &item_key()).await
    };
    replace_file(&cluster.authority()?.dir().join("reader.secret"), NEW_SECRET.as_bytes())?;
    let rotated = Credentials::new(READER, NEW_SECRET);
    wait::until("the new secret to be accepted", TIMEOUT, || async { get(&rotated).await?.success() })
        .await?;
    expect(get(&reader).await?, "InvalidSignatureException")?;
    cluster.authority()?.allow("")?;
    let is_revoked = || async { expect(get(&writer).await?, "UnrecognizedClientException") };
    wait::until("the key to be revoked", TIMEOUT, is_revoked).await?;
    let log = cluster.nodes()[0].process.log();
    let is_logged = |key: &Credentials| log.contains(&key.secret_access_key);
    ensure!(![reader, writer, rotated].iter().any(is_logged), "the log contains a secret");
    Ok(())
}

fn item_key() -> Json {
    json!({"TableName": "things", "Key": {"pk": {"S": "a"}}})
}

fn credentials(cluster: &Cluster, name: &str) -> Result<Credentials> {
    let secret = fs::read_to_string(cluster.authority()?.dir().join(format!("{name}.secret")))?;
    Ok(Credentials::new(name, secret.trim()))
}

fn client(cluster: &Cluster, credentials: Credentials) -> Result<DynamoClient> {
    let config = cluster.authority()?.http_client_config(None)?;
    Ok(cluster.nodes()[0].dynamodb().with_credentials(credentials).with_tls(config))
}

fn expect(response: Response, exception: &str) -> Result<()> {
    ensure!(response.exception() == Some(exception), "status {}: {}", response.status, response.body);
    Ok(())
}

fn admin(line: &str) -> Result<Json> {
    let mut command = Command::new(workspace::admin()?);
    command.args(line.split_whitespace()).args(["--context", "none", "-o", "json"]);
    Ok(serde_json::from_str(&process::run(&mut command)?)?)
}
