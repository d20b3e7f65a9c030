//! Reports of `cluster init` and `cluster add`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

/// The files of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct BundleView {
    pub node: String,
    pub address: String,
    pub redis: Option<String>,
    /// The address for Redis Cluster clients.
    pub redis_cluster: Option<String>,
    pub dynamodb: Option<String>,
    pub sqs: Option<String>,
    pub s3: Option<String>,
    /// The directory to copy to the node.
    pub dir: String,
    /// True if the node runs on this machine, so that its files can stay where they are.
    pub local: bool,
    /// The commands that bring a generated KEK to the node. They run after the copy, and before the start.
    pub kek_commands: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct InitReport {
    pub cluster_name: String,
    pub dir: String,
    pub nodes: Vec<BundleView>,
    /// The generated KEK file. Null if the KEK was given.
    pub kek_file: Option<String>,
    /// The names of the recovery keys, as in `backup list`.
    pub recovery_keys: Vec<String>,
    /// The file with the private half of the generated recovery key; null if none was generated.
    pub recovery_key_file: Option<String>,
    /// Whether the new context is the default one.
    pub context_is_default: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct AddNodeReport {
    pub cluster_name: String,
    pub node: String,
    /// Null without --dir.
    pub files: Option<BundleView>,
    /// "voter" or "learner". Null if only the files were written.
    pub part: Option<&'static str>,
    /// False if the command has not waited for the node.
    pub caught_up: bool,
}

impl BundleView {
    fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("  {}", self.instruction())];
        lines.extend(self.kek_commands.first().map(|_| "    before the start, give it the KEK:".to_owned()));
        lines.extend(self.kek_commands.iter().map(|command| format!("    {command}")));
        lines
    }

    pub fn instruction(&self) -> String {
        if self.local {
            format!("elastickv --config {}/elastickv.yaml", self.dir)
        } else {
            format!(
                "copy the files of {} to /etc/elastickv on {}, and start the service",
                self.dir, self.node
            )
        }
    }
}

impl InitReport {
    fn recovery_line(&self) -> Option<Cell> {
        match &self.recovery_key_file {
            Some(file) => Some(Cell::new(
                Tone::Warn,
                format!("Move {file} offline. It opens all backups, even without the KEK."),
            )),
            None => self
                .recovery_keys
                .is_empty()
                .then(|| "A lost KEK also loses the backups. --generate-recovery-key prevents that.".into()),
        }
    }
}

impl Report for InitReport {
    const KIND: &'static str = "ClusterFiles";

    fn table(&self) -> Table {
        let Self { cluster_name, dir, nodes, .. } = self;
        let grid = Grid::of(nodes)
            .left("NODE", Always, |node| &node.node)
            .left("ADDRESS", Always, |node| &node.address)
            .left("REDIS", IfRoom(1), |node| Cell::maybe(node.redis.as_ref()))
            .left("DYNAMODB", IfRoom(2), |node| Cell::maybe(node.dynamodb.as_ref()))
            .left("SQS", IfRoom(3), |node| Cell::maybe(node.sqs.as_ref()))
            .left("S3", IfRoom(4), |node| Cell::maybe(node.s3.as_ref()))
            .left("REDIS CLUSTER", IfRoom(5), |node| Cell::maybe(node.redis_cluster.as_ref()));
        let context =
            if self.context_is_default { String::new() } else { format!(" --context {cluster_name}") };
        let kek = self.kek_file.as_ref().map(|file| {
            Cell::new(
                Tone::Warn,
                format!("Store a copy of {file} in a safe place. Without it, all data is lost."),
            )
        });
        let table = Table::new()
            .line(format!("Wrote the directory {dir}, and added the context {cluster_name}."))
            .grid(grid)
            .line("")
            .line("Start the nodes:")
            .lines(nodes.iter().flat_map(BundleView::lines));
        let on_each = [
            "On each node, the last step is:",
            "  chown -R elastickv: /etc/elastickv && systemctl enable --now elastickv",
        ];
        table
            .lines(on_each.into_iter().filter(|_| nodes.iter().any(|node| !node.local)))
            .line(format!("Then describe your users and backups in {dir}/settings.yaml, and apply it:"))
            .line(format!(
                "  elastickv-admin{context} cluster apply -f {dir}/settings.yaml --secrets-dir {dir}/secrets"
            ))
            .line("")
            .line(format!("Clients need {dir}/ca.crt. Keep {dir}/ca.key secret, and away from the nodes."))
            .lines(kek)
            .lines(self.recovery_line())
    }

    fn short(&self) -> String {
        self.nodes.iter().map(|node| format!("{} {}\n", node.node, node.dir)).collect()
    }
}

impl Report for AddNodeReport {
    const KIND: &'static str = "NodeAdded";

    fn table(&self) -> Table {
        let Self { cluster_name, node, .. } = self;
        match (self.part, &self.files) {
            (Some(part), _) => {
                let progress = if self.caught_up { ", and has caught up" } else { "" };
                Table::new().line(format!("{node} is a {part} of {cluster_name}{progress}."))
            }
            (None, files) => Table::new()
                .line(format!("Wrote the files of {node}. It is not a member yet. Start it:"))
                .lines(files.iter().flat_map(BundleView::lines))
                .line("Then run this command again, without --no-wait."),
        }
    }

    fn short(&self) -> String {
        format!("{} {}\n", self.node, self.part.unwrap_or("prepared"))
    }
}
