//! OpenTofu with the real AWS provider.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use elastickv_tests::{conda, test_slots, workspace};
use serde_json::json;
use tokio::process::Command;

use super::{FailoverTest, aws_environment};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "by hand: downloads 300 MB"]
async fn opentofu_manages_a_table_although_the_leader_is_killed() -> Result<()> {
    let program = conda::install("opentofu=1.11.5")?.join("tofu");
    let plugins = conda::install("terraform-provider-aws=6.46.0")?.with_file_name("plugins");
    let _slot = test_slots::acquire().await?;
    let test = FailoverTest::start("dynamodb-terraform").await?;
    let dir = test.cluster.scratch().join("terraform");
    fs::create_dir(&dir)?;
    fs::copy(workspace::root().join("tests/tests/dynamodb/clients/main.tf"), dir.join("main.tf"))?;
    let tofu = OpenTofu { program, dir, endpoint: format!("http://{}", test.balancer.address) };

    tofu.run(&format!("init -plugin-dir={}", plugins.display())).await?;
    tofu.run("apply -auto-approve").await?;
    // With this flag, a plan that has changes fails.
    tofu.run("plan -detailed-exitcode").await?;
    tokio::try_join!(tofu.run("apply -auto-approve -var=changed=true"), test.kill_leader_during_writes(1))?;
    tofu.run("plan -detailed-exitcode -var=changed=true").await?;
    tofu.run("destroy -auto-approve -var=changed=true").await?;
    let tables = test.cluster.node(test.follower).dynamodb().run("ListTables", json!({})).await?;
    ensure!(tables["TableNames"] == json!([]), "these tables are left: {tables}");
    test.cluster.finish().await
}

#[derive(Debug)]
struct OpenTofu {
    program: PathBuf,
    dir: PathBuf,
    endpoint: String,
}

impl OpenTofu {
    async fn run(&self, line: &str) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.current_dir(&self.dir).args(line.split(' ')).args(["-no-color", "-input=false"]);
        command.envs(aws_environment()).env("AWS_ENDPOINT_URL_DYNAMODB", &self.endpoint);
        let output = command.kill_on_drop(true).output().await.context("cannot run OpenTofu")?;
        let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "tofu {line} failed:\n{out}\n{err}");
        let summary = out.lines().find(|line| line.contains("complete!") || line.starts_with("No changes"));
        println!("tofu {line:.40}: {}", summary.unwrap_or("done"));
        Ok(())
    }
}
