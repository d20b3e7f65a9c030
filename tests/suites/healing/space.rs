//! Copies, key changes and deletes on disks that are mostly full. The long versions have disks of 512 MiB.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_sys::failpoints::PausePoint;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, control_group};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use serde_json::json;

use super::{Layout, YES, key, prepare, run_on, under_load, value, wait_until_healthy, write};
use crate::backups;

const VALUE_BYTES: usize = 32 << 10;
const DISK_PER_RESERVE: u64 = 32;

fn disk_bytes() -> u64 {
    scale::pick(128, 512) << 20
}

fn move_to_new_disk(node: &Node) -> Result<Tmpfs> {
    let disk = Tmpfs::mount("healing", disk_bytes())?;
    node.process.change(|config| {
        config.arguments.retain(|flag| !flag.to_string_lossy().starts_with("--data-dir"));
        config.arguments.push(format!("--data-dir={}/data", disk.dir().display()).into());
    });
    Ok(disk)
}

async fn start(config: ClusterConfig, layout: Layout) -> Result<(Vec<Tmpfs>, Cluster)> {
    let config = config.encrypted().storage_reserve(&(disk_bytes() / DISK_PER_RESERVE).to_string());
    let cluster = config.setting("gc-retention", "2s").prepare().await?;
    let disks = cluster.nodes().iter().map(move_to_new_disk).collect::<Result<_>>()?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    prepare(&cluster, layout).await?;
    Ok((disks, cluster))
}

async fn maintain_at_70_percent(config: ClusterConfig, layout: Layout) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let (_disks, mut cluster) = start(config, layout).await?;
    let new = cluster.add_joining_node().await?;
    let _new_disk = move_to_new_disk(cluster.node(new))?;
    let [first, second, third, new] = cluster.nodes() else { anyhow::bail!("not four nodes") };
    let rows = disk_bytes() * 7 / 10 / VALUE_BYTES as u64;
    write(first, 0..rows, |_| VALUE_BYTES).await?;
    let report = admin_on_cluster(&cluster, "doctor").await?.document.to_string();
    ensure!(report.contains("copies and key changes may not fit"), "{report}");

    let maintenance = async {
        cluster.terminate(third.index).await?;
        write(first, 0..9, |_| VALUE_BYTES).await?;
        run_on(&cluster, "cluster snapshot --purge --member n1 --member n2").await?;
        cluster.start(third.index)?;
        run_on(&cluster, "cluster wait --for ready --deadline 100s").await?;
        ensure!(layout == Layout::DataGroups || third.process.log().contains("dropping the outdated rows"));

        cluster.start(new.index)?;
        run_on(&cluster, &format!("cluster add n4={}", new.address)).await?;
        run_on(&cluster, &format!("cluster remove n2 {YES}")).await?;
        cluster.kill(&[second.index])?;
        run_on(&cluster, "cluster wait --for member=n4:voter --for ready --deadline 100s").await?;
        run_on(&cluster, &format!("encryption replace-deks {YES}")).await?;
        run_on(&cluster, "cluster digest").await.map(drop)
    };
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    let overwrite = async |number| {
        pace.tick().await;
        write(first, std::iter::once(number % rows), |_| VALUE_BYTES).await
    };
    under_load(overwrite, maintenance).await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn one_group_is_copied_and_rewritten_on_disks_that_are_70_percent_full() -> Result<()> {
    maintain_at_70_percent(ClusterConfig::for_ranges("mostly-full"), Layout::OneGroup).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn data_groups_are_copied_and_rewritten_on_disks_that_are_70_percent_full() -> Result<()> {
    maintain_at_70_percent(ClusterConfig::for_ranges("mostly-full-groups"), Layout::DataGroups).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_copy_in_a_file_does_not_fit() -> Result<()> {
    let config = ClusterConfig::for_ranges("file-copy").setting("testing-without", "streamed-copies");
    let result = maintain_at_70_percent(config, Layout::OneGroup).await;
    ensure!(format!("{result:?}").contains("n3 is not ready"), "{result:?}");
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum Follower {
    Quick,
    /// It applies nothing while it receives the writes.
    Slow,
}

async fn heal_follower_that_is_full_alone(config: ClusterConfig, follower: Follower) -> Result<()> {
    const BYTES: usize = 100 << 10;
    let (disks, cluster) = start(config.with_fault_points(), Layout::OneGroup).await?;
    run_on(&cluster, "cluster transfer-leader n1").await?;
    std::fs::write(disks[2].dir().join("other"), vec![0; (disk_bytes() / 8 * 7) as usize])?;
    let (node, points, point) =
        (&cluster.nodes()[0], &cluster.nodes()[2].fault_points, PausePoint::ApplyDue.name());
    if follower == Follower::Slow {
        points.pause_at(point, 1)?;
    }
    let rows = disk_bytes() / 6 / BYTES as u64;
    match follower {
        Follower::Quick => write(node, 0..rows, |_| BYTES).await?,
        // The follower would refuse a large append for its size alone.
        Follower::Slow => {
            for number in 0..rows {
                write(node, number..=number, |_| BYTES).await?;
            }
        }
    }
    // A follower can refuse a large append before it reaches its reserve. It then counts only when it lags.
    wait::until_true("the status to show the follower", TIMEOUT, || async {
        run_on(&cluster, "cluster status").await.is_ok_and(|status| status["tolerated_failures"] == 0)
    })
    .await?;
    if follower == Follower::Slow {
        points.wait_for_pause(point, 1, TIMEOUT).await?;
        let free = disks[2].free()?;
        points.release(point)?;
        // The follower had an eighth of the disk. Its log may take about half of that.
        ensure!(free > disk_bytes() / 20, "the log has left only {free} bytes for its rows");
    }
    for number in rows / 10..rows {
        Protocol::Grpc.delete(node, number).await?;
    }
    wait_until_healthy(&cluster).await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn a_follower_that_is_full_alone_heals_after_deletes() -> Result<()> {
    heal_follower_that_is_full_alone(ClusterConfig::for_ranges("full-follower"), Follower::Quick).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn a_slow_follower_keeps_the_space_to_apply_its_log() -> Result<()> {
    heal_follower_that_is_full_alone(ClusterConfig::for_ranges("slow-follower"), Follower::Slow).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_slow_follower_fills_its_disk_with_its_log() -> Result<()> {
    let config = ClusterConfig::for_ranges("log-fills-disk").setting("testing-without", "space-to-apply");
    let result = heal_follower_that_is_full_alone(config, Follower::Slow).await;
    ensure!(format!("{result:?}").contains("bytes for its rows"), "{result:?}");
    Ok(())
}

/// Another program takes the last byte, so that no new snapshot fits.
async fn heal_follower_without_room_for_a_snapshot(config: ClusterConfig) -> Result<()> {
    let (disks, cluster) = start(config, Layout::OneGroup).await?;
    run_on(&cluster, "cluster transfer-leader n1").await?;
    let node = &cluster.nodes()[0];
    let rows = disk_bytes() / 4 / VALUE_BYTES as u64;
    write(node, 0..rows, |_| VALUE_BYTES).await?;
    cluster.settle(TIMEOUT).await?;
    // Afterwards, no other snapshot is running or due.
    run_on(&cluster, "cluster snapshot --member n3").await?;
    let follower = &cluster.nodes()[2];
    let first_index =
        async || anyhow::Ok(control_group(&follower.client().describe().await?)?.first_log_index);
    let first_before = first_index().await?;
    let fill = || {
        // Otherwise, the filler could also take the space that the node frees.
        follower.process.suspend()?;
        disks[2].fill()?;
        follower.process.resume()
    };
    fill()?;
    wait::until("the log to make room", TIMEOUT, || async {
        let free = disks[2].free()?;
        let first = first_index().await?;
        // A compaction that was still running has freed space, so the node has no reason to purge.
        if first == first_before && free > disk_bytes() / DISK_PER_RESERVE {
            fill()?;
        }
        ensure!(
            first > first_before && free > disk_bytes() / DISK_PER_RESERVE,
            "the log begins at {first}, and {free} bytes are free"
        );
        Ok(())
    })
    .await?;
    write(node, rows..rows + 9, |_| VALUE_BYTES).await?;
    // The size of the purged log depends on the last snapshot, so the disk may still be too full to count as healthy.
    run_on(&cluster, "cluster wait --for ready --deadline 90s").await?;
    run_on(&cluster, "cluster digest").await?;
    disks[2].remove_filler()?;
    wait_until_healthy(&cluster).await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn a_follower_without_room_for_a_snapshot_purges_its_log() -> Result<()> {
    heal_follower_without_room_for_a_snapshot(ClusterConfig::for_ranges("no-snapshot-fits")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_follower_that_purges_only_after_new_snapshots_stays_full() -> Result<()> {
    let config = ClusterConfig::for_ranges("stays-full").setting("testing-without", "purge-when-full");
    let result = heal_follower_without_room_for_a_snapshot(config).await;
    ensure!(format!("{result:?}").contains("the log to make room"), "{result:?}");
    Ok(())
}

/// The follower has room for the snapshot file of a small store, or for its rows, but not for both.
async fn heal_follower_with_room_for_one_copy(config: ClusterConfig) -> Result<()> {
    let (disks, cluster) = start(config, Layout::OneGroup).await?;
    run_on(&cluster, "cluster transfer-leader n1").await?;
    let follower = cluster.nodes()[2].index;
    cluster.terminate(follower).await?;
    let store_bytes = disk_bytes() / 20;
    write(&cluster.nodes()[0], 0..store_bytes / VALUE_BYTES as u64, |_| VALUE_BYTES).await?;
    run_on(&cluster, "cluster snapshot --purge --member n1 --member n2").await?;
    let free = store_bytes / 4 * 5 + disk_bytes() / DISK_PER_RESERVE;
    std::fs::write(disks[2].dir().join("other"), vec![0; (disks[2].free()? - free) as usize])?;
    cluster.start(follower)?;
    // The disk stays nearly full, so the cluster does not count as healthy.
    run_on(&cluster, "cluster wait --for ready --deadline 90s").await?;
    run_on(&cluster, "cluster digest").await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn a_follower_refuses_a_snapshot_file_that_it_could_not_install() -> Result<()> {
    heal_follower_with_room_for_one_copy(ClusterConfig::for_ranges("room-for-one-copy")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_follower_that_accepts_the_file_cannot_install_it() -> Result<()> {
    let config = ClusterConfig::for_ranges("stuck-install").setting("testing-without", "space-to-apply");
    let result = heal_follower_with_room_for_one_copy(config).await;
    let error = format!("{result:?}");
    ensure!(error.contains("n3 is not ready") && error.contains("Waiting"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn a_group_that_needs_its_full_follower_is_reported_as_unavailable() -> Result<()> {
    const BYTES: usize = 300 << 10;
    let (disks, cluster) =
        start(ClusterConfig::for_ranges("needs-full-follower"), Layout::DataGroups).await?;
    let filler = disks[2].dir().join("other");
    std::fs::write(&filler, vec![0; (disk_bytes() / 8 * 7) as usize])?;
    let node = &cluster.nodes()[1];
    // All these keys are in one data group.
    write(node, (1..).step_by(3).take(disk_bytes() as usize / 4 / BYTES), |_| BYTES).await?;
    cluster.kill(&[cluster.nodes()[0].index])?;
    wait::until("doctor to report the outage", TIMEOUT, || async {
        let report = admin_on_cluster(&cluster, "doctor").await?.document.to_string();
        ensure!(report.contains("no working majority; the replicas on n1, n3 do not work"), "{report}");
        Ok(())
    })
    .await?;

    std::fs::remove_file(filler)?;
    write(node, 0..9, |_| BYTES).await?;
    wait::until("doctor to report its end", TIMEOUT, || async {
        let report = admin_on_cluster(&cluster, "doctor").await?.document.to_string();
        ensure!(report.contains("EK-2109") && !report.contains("EK-2108"), "{report}");
        Ok(())
    })
    .await?;
    cluster.abandon();
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Grpc,
    Redis,
    Dynamodb,
    Sqs,
    S3,
}

impl Protocol {
    async fn create(self, node: &Node) -> Result<()> {
        match self {
            Self::Grpc | Self::Redis => Ok(()),
            Self::Dynamodb => {
                let table = json!({
                    "TableName": "data", "BillingMode": "PAY_PER_REQUEST",
                    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
                    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
                });
                node.dynamodb().run("CreateTable", table).await.map(drop)
            }
            Self::Sqs => node.sqs().create("data", json!({})).await,
            Self::S3 => node.s3().run("PUT /data", "").await.map(drop),
        }
    }

    async fn put(self, node: &Node, number: u64, text: &str) -> Result<()> {
        match self {
            Self::Grpc => {
                Ok(node.client().put(key(number), text.to_owned().into(), Bytes::new()).await.map(drop)?)
            }
            Self::Redis => node.redis().await?.run(&format!("SET {number} {text}")).await?.text().map(drop),
            Self::Dynamodb => {
                let item = json!({"id": {"S": number.to_string()}, "text": {"S": text}});
                node.dynamodb().run("PutItem", json!({"TableName": "data", "Item": item})).await.map(drop)
            }
            Self::Sqs => node.sqs().send("data", text).await,
            Self::S3 => node.s3().run(&format!("PUT /data/{number}"), text).await.map(drop),
        }
    }

    async fn delete(self, node: &Node, number: u64) -> Result<()> {
        match self {
            Self::Grpc => Ok(node.client().delete(key(number), Bytes::new()).await.map(drop)?),
            Self::Redis => node.redis().await?.run(&format!("DEL {number}")).await?.integer().map(drop),
            Self::Dynamodb => {
                let request = json!({"TableName": "data", "Key": {"id": {"S": number.to_string()}}});
                node.dynamodb().run("DeleteItem", request).await.map(drop)
            }
            Self::Sqs => {
                let [message] = &node.sqs().receive("data", json!({"MaxNumberOfMessages": 1})).await?[..]
                else {
                    anyhow::bail!("no message")
                };
                node.sqs().delete("data", message).await
            }
            Self::S3 => node.s3().run(&format!("DELETE /data/{number}"), "").await.map(drop),
        }
    }

    /// Fills the disks, deletes half of the data, and writes 80 % of that again.
    async fn check_space_returns(self) -> Result<()> {
        let text =
            String::from_iter(value(0, 4 * VALUE_BYTES).iter().map(|byte| char::from(b'a' + byte % 26)));
        for layout in scale::pick(&[Layout::DataGroups][..], &[Layout::DataGroups, Layout::OneGroup]) {
            let _slot = test_slots::acquire().await?;
            let config =
                ClusterConfig::for_ranges("refill").with_redis().with_dynamodb().with_sqs().with_s3();
            let (disks, cluster) = start(config, *layout).await?;
            let node = &cluster.nodes()[0];
            self.create(node).await?;
            let mut written = 0;
            // A purge of the log can end a first shortage.
            while wait::until("a write", Duration::from_secs(4), || self.put(node, written, &text))
                .await
                .is_ok()
            {
                written += 1;
            }
            let percent = written * text.len() as u64 * 100 / disk_bytes();
            ensure!(percent >= 75, "{self:?} stops at {percent} % with {} free bytes", disks[0].free()?);
            for number in (0..written).step_by(2) {
                wait::until("a delete", TIMEOUT, || self.delete(node, number)).await?;
            }
            for number in 0..written * 4 / 10 {
                wait::until(&format!("write {number} after {written}"), TIMEOUT, || {
                    self.put(node, written + number, &text)
                })
                .await?;
            }
            // A follower that was full first must have caught up.
            wait::until("all voters to be current", 2 * TIMEOUT, || async {
                let status = run_on(&cluster, "cluster status").await?;
                ensure!(status["tolerated_failures"] == 1, "{status}");
                Ok(())
            })
            .await?;
            println!("{self:?} has filled {percent} % of the disks, and 80 % of the deleted half again");
            cluster.abandon();
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn deletes_of_grpc_clients_free_a_full_disk() -> Result<()> {
    Protocol::Grpc.check_space_returns().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn deletes_of_redis_clients_free_a_full_disk() -> Result<()> {
    Protocol::Redis.check_space_returns().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn deletes_of_dynamodb_clients_free_a_full_disk() -> Result<()> {
    Protocol::Dynamodb.check_space_returns().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn deletes_of_sqs_clients_free_a_full_disk() -> Result<()> {
    Protocol::Sqs.check_space_returns().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn deletes_of_s3_clients_free_a_full_disk() -> Result<()> {
    Protocol::S3.check_space_returns().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn expired_values_and_flushall_free_the_space_of_an_idle_cluster() -> Result<()> {
    const VALUES: u64 = 300;
    let _slot = test_slots::acquire().await?;
    let (_disks, cluster) =
        start(ClusterConfig::for_ranges("idle-space").with_redis(), Layout::DataGroups).await?;
    let node = &cluster.nodes()[0];
    let text = hex::encode(value(0, VALUE_BYTES));
    let stored = async || anyhow::Ok(node.client().describe().await?.disk.unwrap_or_default().used_bytes);
    for number in 0..VALUES {
        Protocol::Redis.put(node, number, &text).await?;
        let change = Some(v1::mutation::Change::Put(text.clone().into()));
        let mutations = vec![v1::Mutation { key: key(number), change, ttl_ms: 20_000, ..Default::default() }];
        node.client().commit(v1::CommitRequest { mutations, ..Default::default() }).await?;
    }
    let before = stored().await?;
    node.redis().await?.run("FLUSHALL").await?;
    wait::until("the space to return", TIMEOUT, || async {
        let now = stored().await?;
        ensure!(now < before / 5, "{now} of {before} bytes are left");
        Ok(())
    })
    .await?;
    cluster.finish().await
}

/// Clients overwrite five times the size of the disk while the target of the schedule fails. A full disk is not retried.
async fn overwrite_without_a_backup_target(config: ClusterConfig, layout: Layout) -> Result<()> {
    const WRITE_BYTES: usize = 128 << 10;
    let _slot = test_slots::acquire().await?;
    let (_disks, cluster) = start(config, layout).await?;
    let node = &cluster.nodes()[0];
    let slots = disk_bytes() / 20 / WRITE_BYTES as u64;
    write(node, 0..slots, |_| WRITE_BYTES).await?;
    let target = cluster.scratch().join("backups");
    let unplugged = target.with_extension("unplugged");
    backups::schedule(&cluster, &target, "").await?;
    backups::wait_until_covered(&cluster).await?;
    std::fs::rename(&target, &unplugged)?;
    std::fs::write(&target, "this is no directory")?;

    // The disks have room for the garbage of several retention periods at this rate.
    let mut pace = tokio::time::interval(Duration::from_secs(16) * WRITE_BYTES as u32 / disk_bytes() as u32);
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let client = node.retrying_client()?;
    for number in 0..5 * disk_bytes() / WRITE_BYTES as u64 {
        pace.tick().await;
        let written = client.put(key(number % slots), value(number, WRITE_BYTES)).await;
        written.with_context(|| format!("after {} MiB", (number * WRITE_BYTES as u64) >> 20))?;
    }
    let report = admin_on_cluster(&cluster, "doctor").await?.expect_status(9)?.to_string();
    ensure!(report.contains("garbage collection no longer waits"), "{report}");

    std::fs::remove_file(&target)?;
    std::fs::rename(&unplugged, &target)?;
    backups::wait_until_covered(&cluster).await?;
    // The old backup counts again after its next verification.
    backups::wait_for_list(&cluster, "the gap", |list| backups::items(&list["windows"]).len() == 2).await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn a_failing_backup_target_stops_no_write() -> Result<()> {
    overwrite_without_a_backup_target(ClusterConfig::for_ranges("failing-target"), Layout::DataGroups).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_schedule_that_keeps_its_hold_fills_the_disks() -> Result<()> {
    let config = ClusterConfig::for_ranges("kept-hold").setting("testing-without", "holds-give-way");
    let error = format!("{:?}", overwrite_without_a_backup_target(config, Layout::OneGroup).await);
    ensure!(error.contains("disk"), "{error}");
    Ok(())
}
