//! The stages and their order.

use super::demonstration::DemoRun;
use crate::error::CliError;

macro_rules! stages {
    ($($stage:ident $method:ident $title:literal: $announcement:literal;)+) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum DemoStage {
            $($stage,)+
        }

        pub const ALL: &[DemoStage] = &[$(DemoStage::$stage,)+];

        impl DemoStage {
            pub fn title(self) -> &'static str {
                match self {
                    $(DemoStage::$stage => $title,)+
                }
            }

            /// The text that is shown before the stage starts.
            pub fn announcement(self) -> &'static str {
                match self {
                    $(DemoStage::$stage => $announcement,)+
                }
            }

            pub(crate) async fn execute(self, demo: &mut DemoRun<'_>) -> Result<String, CliError> {
                match self {
                    $(DemoStage::$stage => demo.$method().await,)+
                }
            }
        }
    };
}

stages! {
    CreateCluster create_cluster "create cluster": "three nodes create a cluster without encryption, and a client starts to write";
    Redis redis "redis": "a value is written through the Redis port of one node, and read on another";
    Dynamodb dynamodb "dynamodb": "an item is written through the DynamoDB port of one node, and read on another";
    Sqs sqs "sqs": "a message is sent through the SQS port of one node, and received on another";
    S3 s3 "s3": "an object is uploaded through the S3 port of one node, and downloaded from another";
    Join join "join": "a fourth node joins as a learner";
    FirstLeakScan first_leak_scan "first leak scan":
        "a node is stopped, and the written values are found in its files";
    Bootstrap bootstrap "bootstrap": "the cluster creates its DEKs";
    EncryptValues encrypt_values "storage cutover": "all members encrypt new values from now on";
    EncryptLogWithFailover encrypt_log_with_failover "raft cutover":
        "new log entries are encrypted as well, and the leader is killed meanwhile";
    Rotate rotate "rotate": "a new DEK replaces the active one";
    Rewrite rewrite "rewrite": "old values are encrypted again, and their previous form is erased";
    Count count "count": "the values of all members are counted by DEK";
    Retire retire "retire": "the replaced DEK is removed from all nodes";
    Damage damage "damage": "the sidecar of a node is damaged, and the node refuses to start";
    Resync resync "resync": "the sidecar is recreated, and the node starts again";
    BackUp back_up "backup": "a backup of the running cluster is created";
    VerifyBackup verify_backup "verify backup": "the backup is verified with the KEK";
    Restore restore "restore": "the backup is restored into a new cluster";
    ReadBack read_back "read back":
        "the client stops, and all acknowledged writes are read back from both clusters";
    Compare compare "compare": "the members compare their data";
    LastLeakScan last_leak_scan "last leak scan":
        "all nodes are stopped, and their files are searched for the written values";
}
