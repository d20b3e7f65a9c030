//! The seven commands from an empty directory to an application that writes with redis-cli and boto3.

use anyhow::{Result, bail, ensure};
use elastickv_tests::{conda, python, test_slots};

use super::Trial;

const TRANSCRIPT: &str = "production-in-seven-commands";
const APPLICATION: &str = "import boto3
db = boto3.client('dynamodb', 'local', verify='trial/ca.crt')
db.create_table(TableName='shop-orders', BillingMode='PAY_PER_REQUEST',
    KeySchema=[{'AttributeName': 'id', 'KeyType': 'HASH'}],
    AttributeDefinitions=[{'AttributeName': 'id', 'AttributeType': 'S'}])
db.put_item(TableName='shop-orders', Item={'id': {'S': 'o-17'}})
print(db.scan(TableName='shop-orders')['Items'])";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs redis-cli and boto3"]
async fn seven_commands_lead_to_an_application_on_an_encrypted_cluster() -> Result<()> {
    let (redis, python) = (conda::install("redis-server=7.4.7")?, python::environment()?.with_file_name(""));
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("seven-commands")?;
    let line = trial.init_line("trial");
    run_admin(&mut trial, &line)?;
    trial.start_nodes().await?;
    for name in ["n1", "n2", "n3"] {
        let line = format!("elastickv --config trial/nodes/{name}/elastickv.yaml &");
        trial.operator.capture_program(TRANSCRIPT, &line, "");
    }
    let secrets = run_admin(&mut trial, "user add shop write=redis:shop:* all=table:shop-* --access-key")?;
    let [token, key_id, secret] = &secrets[..] else { bail!("{} secrets", secrets.len()) };
    let (redis_port, dynamodb_port) = (trial.redis_port, trial.dynamodb_port);
    trial.operator.add_placeholder(format!("-p {redis_port}"), "-p 6379");
    let redis_line = format!(
        "REDISCLI_AUTH={token} redis-cli -h 127.0.0.11 -p {redis_port} --tls --cacert trial/ca.crt SET shop:cart tea"
    );
    let boto_line = format!(
        "AWS_ACCESS_KEY_ID={key_id} AWS_SECRET_ACCESS_KEY={secret} \
         AWS_ENDPOINT_URL=https://127.0.0.12:{dynamodb_port} python -c \"{APPLICATION}\""
    );
    for (line, expected) in [(redis_line, "OK\n"), (boto_line, "[{'id': {'S': 'o-17'}}]\n")] {
        let path = format!("PATH={}:{}:$PATH", python.display(), redis.display());
        let output = trial.operator.script(&format!("{path} no_proxy='*' NO_PROXY='*' {line}"))?;
        ensure!(output.stdout == expected.as_bytes(), "{output:?}");
        trial.operator.capture_program(TRANSCRIPT, &line, expected);
    }
    trial.operator.compare_with_golden()
}

/// Returns the secrets that the command has printed.
fn run_admin(trial: &mut Trial, line: &str) -> Result<Vec<String>> {
    let (output, secrets) = trial.run_with_secrets(line)?;
    ensure!(output.status.success(), "{output:?}");
    trial.operator.capture(TRANSCRIPT, line, &[&String::from_utf8(output.stdout)?]);
    Ok(secrets)
}
