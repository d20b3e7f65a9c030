//! OpenTofu with the real AWS provider.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use elastickv_tests::{conda, test_slots, workspace};
use serde_json::json;
use tokio::process::Command;

use super::{FailoverTest, aws_environment};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: downloads 300 MB"]
async fn opentofu_manages_a_table_although_the_leader_is_killed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let test = FailoverTest::start("dynamodb-terraform").await?;
    OpenTofu::install(&test, "tests/suites/dynamodb/clients/main.tf")?
        .create_change_and_destroy(&test)
        .await?;
    let tables = test.cluster.node(test.follower).dynamodb().run("ListTables", json!({})).await?;
    ensure!(tables["TableNames"] == json!([]), "these tables are left: {tables}");
    test.cluster.finish().await
}

#[derive(Debug)]
pub struct OpenTofu {
    program: PathBuf,
    plugins: PathBuf,
    dir: PathBuf,
    endpoint: String,
    /// These services do not use the load balancer.
    pub service_endpoints: Vec<(&'static str, SocketAddr)>,
}

impl OpenTofu {
    pub fn install(test: &FailoverTest, configuration: &str) -> Result<Self> {
        let program = conda::install("opentofu=1.11.5")?.join("tofu");
        let plugins = conda::install("terraform-provider-aws=6.46.0")?.with_file_name("plugins");
        let dir = test.cluster.scratch().join("terraform");
        fs::create_dir(&dir)?;
        fs::copy(workspace::root().join(configuration), dir.join("main.tf"))?;
        Ok(Self {
            program,
            plugins,
            dir,
            endpoint: format!("http://{}", test.balancer.address),
            service_endpoints: Vec::new(),
        })
    }

    /// The leader is killed during the change.
    pub async fn create_change_and_destroy(&self, test: &FailoverTest) -> Result<()> {
        self.manage(test.kill_leader_during_writes(1)).await
    }

    /// Creates, changes and destroys the resources.
    pub async fn manage(&self, during_change: impl Future<Output = Result<()>>) -> Result<()> {
        self.run(&format!("init -plugin-dir={}", self.plugins.display())).await?;
        self.run("apply -auto-approve").await?;
        // With this flag, a plan that has changes fails.
        self.run("plan -detailed-exitcode").await?;
        tokio::try_join!(self.run("apply -auto-approve -var=changed=true"), during_change)?;
        self.run("plan -detailed-exitcode -var=changed=true").await?;
        self.run("destroy -auto-approve -var=changed=true").await?;
        Ok(())
    }

    async fn run(&self, line: &str) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.current_dir(&self.dir).args(line.split(' ')).args(["-no-color", "-input=false"]);
        command.envs(aws_environment()).env("AWS_ENDPOINT_URL", &self.endpoint);
        for (service, address) in &self.service_endpoints {
            command.env(format!("AWS_ENDPOINT_URL_{service}"), format!("http://{address}"));
        }
        let output = command.kill_on_drop(true).output().await.context("cannot run OpenTofu")?;
        let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "tofu {line} failed:\n{out}\n{err}");
        let summary = out.lines().find(|line| line.contains("complete!") || line.starts_with("No changes"));
        println!("tofu {line:.40}: {}", summary.unwrap_or("done"));
        Ok(())
    }
}
