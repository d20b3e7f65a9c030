//! A real Prometheus scrapes a cluster with the role `monitor`, and evaluates the alerts and the dashboard.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::{self, Process, ProcessConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{debian, http, ports, python, test_slots, workspace};
use serde_json::{Value, json};

use super::Trial;

/// Arguments: the token, the access key, its secret, and the Redis, DynamoDB, SQS, S3 and HTTP ports. Prints the metrics.
const CLIENTS: &str = "import boto3, socket, ssl, sys
from http.client import HTTPSConnection
token, key_id, secret, redis, dynamodb, sqs, s3, http = sys.argv[1:]
host, tls = '127.0.0.11', ssl.create_default_context(cafile='trial/ca.crt')
tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
with tls.wrap_socket(socket.create_connection((host, redis)), server_hostname=host) as connection:
    connection.sendall(f'AUTH {token}\\r\\nSET colour blue\\r\\nINCR colour\\r\\nQUIT\\r\\n'.encode())
    assert b'not an integer' in connection.makefile('rb').read()
boto3.client('dynamodb', 'local', endpoint_url=f'https://{host}:{dynamodb}', verify='trial/ca.crt',
             aws_access_key_id=key_id, aws_secret_access_key=secret).list_tables()
queues = boto3.client('sqs', 'local', endpoint_url=f'https://{host}:{sqs}', verify='trial/ca.crt',
                      aws_access_key_id=key_id, aws_secret_access_key=secret)
queues.send_message(QueueUrl=queues.create_queue(QueueName='jobs')['QueueUrl'], MessageBody='a')
objects = boto3.client('s3', 'local', endpoint_url=f'https://{host}:{s3}', verify='trial/ca.crt',
                       aws_access_key_id=key_id, aws_secret_access_key=secret)
objects.create_bucket(Bucket='files')
objects.put_object(Bucket='files', Key='a', Body=b'a')
for token, status in [(token, 403), (open('prometheus.token').read().strip(), 200)]:
    connection = HTTPSConnection(host, int(http), context=tls)
    connection.request('GET', '/metrics', headers={'Authorization': 'Bearer ' + token})
    response = connection.getresponse()
    assert response.status == status, response.status
print(response.read().decode(), end='')";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Prometheus"]
async fn prometheus_feeds_the_dashboard_and_reports_a_dead_node() -> Result<()> {
    let (programs, python) = (debian::unpack("prometheus")?, python::environment()?);
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("prometheus")?;
    trial.operator.run_successfully(&trial.init_line("trial"))?;
    trial.start_nodes().await?;
    let (_, secrets) = trial.run_with_secrets("user add shop all=* --access-key")?;
    let home = trial.operator.home();
    let token = trial.operator.run("user add prometheus monitor -o short", "", &[])?.stdout;
    fs::write(home.join("prometheus.token"), token)?;
    trial.operator.run_successfully("encryption status --verify")?;

    let mut clients = Command::new(python);
    clients.current_dir(home).env("no_proxy", "*").args(["-c", CLIENTS]).args(secrets);
    clients.args(
        [trial.redis_port, trial.dynamodb_port, trial.sqs_port, trial.s3_port, trial.http_port]
            .map(|port| port.to_string()),
    );
    fs::write(home.join("metrics.txt"), process::run(&mut clients)?)?;
    let mut promtool = Command::new(programs.join("promtool"));
    let checked =
        promtool.args(["check", "metrics"]).stdin(fs::File::open(home.join("metrics.txt"))?).output()?;
    ensure!(checked.status.success() && checked.stderr.is_empty(), "{checked:?}");

    let address = ports::free()?;
    let _prometheus = start_prometheus(&trial, &programs, address)?;
    let dashboard: Value = serde_json::from_str(&page("dashboard.json")?)?;
    let panels = dashboard["panels"].as_array().context("no panels")?;
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries: Vec<_> = targets.filter_map(|target| target["expr"].as_str()).collect();
    ensure!(queries.len() > 30, "{queries:?}");
    for text in queries.iter().map(|text| text.replace("$job", "trial")) {
        wait_for_data(address, &text).await?;
    }
    wait_for_data(address, r#"ALERTS{alertname="ElastickvQueueMessageOld"}"#).await?;
    check_expiry_alerts(&trial, address).await?;
    let is_down = r#"ALERTS{alertname="ElastickvNodeDown",alertstate="firing"}"#;
    wait_for_data(address, &format!("sum(up) == 3 and on () absent({is_down})")).await?;
    trial.nodes[2].kill()?;
    let alerts = wait_for_data(address, is_down).await?;
    let instance = format!("127.0.0.13:{}", trial.http_port);
    ensure!(alerts.len() == 1 && alerts[0]["metric"]["instance"] == instance, "{alerts:?}");
    println!("{} queries of the dashboard return data", queries.len());
    Ok(())
}

async fn check_expiry_alerts(trial: &Trial, prometheus: SocketAddr) -> Result<()> {
    let alerts = r#"ALERTS{alertname=~"Elastickv.*Expires.*"}"#;
    wait_for_data(prometheus, &format!("absent({alerts})")).await?;
    trial.run("user add ci monitor --valid-for 3d")?;
    trial.add_user("job", "monitor")?;
    trial.run("certs client job --dir trial --days 2")?;
    trial.run("cluster status --tls-cert trial/job.crt --tls-key trial/job.key")?;
    trial.run("certs renew --dir trial --days 2")?;
    for name in [
        "CertificateExpires",
        "CertificateExpiresSoon",
        "ClientCertificateExpiresSoon",
        "CredentialExpiresSoon",
    ] {
        wait_for_data(prometheus, &format!(r#"ALERTS{{alertname="Elastickv{name}"}}"#)).await?;
    }
    Ok(())
}

fn page(name: &str) -> Result<String> {
    Ok(fs::read_to_string(workspace::root().join("docs/monitoring").join(name))?)
}

fn start_prometheus(trial: &Trial, programs: &Path, address: SocketAddr) -> Result<Process> {
    let home = trial.operator.home();
    // Only the waiting time and the allowed age of a message differ from the shipped rules.
    let rules = page("alerts.yaml")?.replace("for: 1m", "for: 2s").replace(") > 3600", ") >= 0");
    fs::write(home.join("alerts.yaml"), rules)?;
    let targets = [1, 2, 3].map(|number| format!("127.0.0.1{number}:{}", trial.http_port));
    let config = json!({
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yaml"],
        "scrape_configs": [{
            "job_name": "trial",
            "scheme": "https",
            "tls_config": {"ca_file": "trial/ca.crt"},
            "authorization": {"credentials_file": "prometheus.token"},
            "static_configs": [{"targets": targets}],
        }],
    });
    fs::write(home.join("prometheus.yaml"), config.to_string())?;
    let arguments = [
        format!("--config.file={}/prometheus.yaml", home.display()),
        format!("--storage.tsdb.path={}/samples", home.display()),
        format!("--web.listen-address={address}"),
    ];
    let process = Process::new(ProcessConfig {
        name: "prometheus".to_owned(),
        binary: programs.join("prometheus"),
        arguments: arguments.map(Into::into).to_vec(),
        environment: Vec::new(),
        log: home.join("prometheus.log"),
    });
    process.start()?;
    Ok(process)
}

async fn wait_for_data(address: SocketAddr, query: &str) -> Result<Vec<Value>> {
    let encoded: String = query.bytes().flat_map(|byte| ["%".to_owned(), hex::encode([byte])]).collect();
    wait::until(query, TIMEOUT, async || {
        let body = http::get(&address.to_string(), &format!("/api/v1/query?query={encoded}")).await?.body;
        let response: Value = serde_json::from_str(&body).context(body)?;
        let series = response["data"]["result"].as_array().filter(|series| !series.is_empty());
        series.cloned().with_context(|| response.to_string())
    })
    .await
}
