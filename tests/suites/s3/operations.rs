//! The command of operators, with its transcript, and the restore of one bucket.

use anyhow::{Result, ensure};
use elastickv_tests::s3::histories::check_chunks;
use elastickv_tests::s3::{CHUNK_BYTES, rows};
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::key_spaces::S3_CHUNKS;

use super::{ENABLE_VERSIONING, config, divide_buckets, random_bytes, upload_parts};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn operators_list_buckets_and_restore_one() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("s3-operations").setting("gc-retention", "2s").encrypted().start().await?;
    cluster.encrypt().await?;
    let (mut operator, mut client) = (Operator::of(&cluster)?, cluster.nodes()[0].s3());
    operator.record("s3 public-data allow", 0)?;
    client.run("PUT /photos", "").await?;
    client.call("PUT /state", &[("x-amz-acl", "public-read")], "").await?.success()?;
    client.run("PUT /state?versioning", ENABLE_VERSIONING).await?;
    divide_buckets(&cluster).await?;
    let photo = random_bytes(3 * CHUNK_BYTES);
    client.run("PUT /photos/cat.jpg", &photo).await?;
    client.run("PUT /state/a", "1").await?;
    operator.run_successfully("backup create before")?;
    client.run("PUT /state/a", "2").await?;
    let (upload, _) = upload_parts(&mut client, "/state/b", &[b"part"]).await?;
    let listed = operator.run_json("s3 list")?["data"]["buckets"].take();
    ensure!(listed[0]["objects"] == "1" && listed[1]["uploads"] == "1", "{listed}");

    for line in [&format!("DELETE /state/b?uploadId={upload}"), "DELETE /photos/cat.jpg", "DELETE /photos"] {
        client.run(line, "").await?;
    }
    // The restore finds the chunks and the record of their deletion, or has to bring them back.
    for round in 0..2 {
        operator.run_successfully(
            "backup restore before --at newest --bucket photos --yes --expect-cluster test",
        )?;
        ensure!(check_chunks(&cluster.nodes()[0].client(), TIMEOUT).await? == 3, "round {round}");
        ensure!(client.run("GET /photos/cat.jpg", "").await?.body == photo, "the restored object differs");
        ensure!(client.run("GET /state/a", "").await?.body == b"2", "the restore has changed another bucket");
        client.run("DELETE /photos/cat.jpg", "").await?;
        ensure!(check_chunks(&cluster.nodes()[0].client(), TIMEOUT).await? == 0);
    }
    // A restore deletes the chunks that a running upload has written since the backup.
    let mut upload = client.begin("PUT /photos/slow", &[], photo.len() + 1).await?;
    let wait_for_chunks = async |count| {
        let chunks = || async {
            rows(&cluster.nodes()[0].client(), S3_CHUNKS).await.is_ok_and(|it| it.len() == count)
        };
        wait::until_true("the chunks of the upload", TIMEOUT, chunks).await
    };
    upload.write(&photo[..CHUNK_BYTES]).await?;
    wait_for_chunks(1).await?;
    operator.run_successfully("backup create during")?;
    upload.write(&photo[CHUNK_BYTES..]).await?;
    wait_for_chunks(3).await?;
    operator
        .run_successfully("backup restore during --at newest --bucket photos --yes --expect-cluster test")?;
    upload.write(b"!").await?;
    upload.read_response().await?.expect_error("RequestTimeout")?;
    ensure!(check_chunks(&cluster.nodes()[0].client(), TIMEOUT).await? == 0);

    operator.compare_with_golden()?;
    transcripts::compare_commands(operator.recorded())?;
    cluster.finish().await
}
