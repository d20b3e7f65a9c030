//! What the suites of other projects do not check.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::s3::{CHUNK_BYTES, S3Client, elements};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::try_join_all;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{ENABLE_VERSIONING, config, divide_buckets, random_bytes, upload_parts};

#[tokio::test(flavor = "multi_thread")]
async fn buckets_in_two_groups_behave_as_on_aws() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("s3-behavior").setting("s3-domain", "s3.example.com").encrypted().start().await?;
    let mut client = cluster.nodes()[0].s3();
    for bucket in ["listed", "versions", "misc", "site"] {
        client.run(&format!("PUT /{bucket}"), "").await?;
    }
    let asks_for_encryption = [("x-amz-server-side-encryption", "AES256")];
    client.call("PUT /misc/a", &asks_for_encryption, "").await?.expect_error("NotImplemented")?;
    cluster.encrypt().await?;
    divide_buckets(&cluster).await?;
    let stored = client.call("PUT /misc/a", &asks_for_encryption, "").await?;
    ensure!(stored.header("x-amz-server-side-encryption") == "AES256", "{stored:?}");

    listings_match_a_model(&mut client).await?;
    versions_can_be_deleted_while_they_are_listed(&mut client).await?;
    one_of_many_racing_creations_succeeds(&cluster).await?;
    ranges_cross_chunks_and_parts(&mut client).await?;
    unknown_operations_change_nothing(&mut client).await?;
    browsers_need_cors_rules(&mut client).await?;
    cluster.finish().await
}

async fn listings_match_a_model(client: &mut S3Client) -> Result<()> {
    let name = || {
        String::from_iter(
            (0..rand::random_range(1..6)).filter_map(|_| ['a', 'b', '/', '-'].choose(&mut rand::rng())),
        )
    };
    let mut keys = BTreeSet::from_iter((0..150).map(|_| name()).chain(["a", "a/", "a/b"].map(String::from)));
    client.run("PUT /listed?versioning", ENABLE_VERSIONING).await?;
    for key in &keys {
        client.run(&format!("PUT /listed/{key}"), "").await?;
    }
    let deleted = keys.extract_if(.., |_| rand::rng().random_bool(0.3));
    let deleted = String::from_iter(deleted.map(|key| format!("<Object><Key>{key}</Key></Object>")));
    client.run("POST /listed?delete", format!("<Delete>{deleted}</Delete>")).await?;
    for (prefix, delimiter, page) in
        [("", "", 1000), ("", "", 7), ("", "/", 2), ("a", "/", 1), ("a/", "/", 3), ("b", "-a", 4)]
    {
        let group = |key: &String| {
            let rest = key.strip_prefix(prefix)?;
            let end = rest
                .find(delimiter)
                .filter(|_| !delimiter.is_empty())
                .map_or(rest.len(), |at| at + delimiter.len());
            Some(key[..prefix.len() + end].to_owned())
        };
        let expected = Vec::from_iter(BTreeSet::from_iter(keys.iter().filter_map(group)));
        let parameters = format!("prefix={prefix}&delimiter={delimiter}&max-keys={page}").replace('/', "%2F");
        let found = client.list("listed", &parameters).await?;
        ensure!(found == expected, "{parameters}: {found:?} differs from {expected:?}");
    }
    Ok(())
}

async fn versions_can_be_deleted_while_they_are_listed(client: &mut S3Client) -> Result<()> {
    for (status, body) in
        [("Enabled", "1"), ("Suspended", "2"), ("Enabled", "3"), ("Suspended", "4"), ("Enabled", "5")]
    {
        client.run("PUT /versions?versioning", ENABLE_VERSIONING.replace("Enabled", status)).await?;
        for key in ["a", "b"] {
            client.run(&format!("PUT /versions/{key}"), body).await?;
        }
    }
    client.call("DELETE /versions", &[], "").await?.expect_error("BucketNotEmpty")?;
    let (mut bodies, mut marker) = (Vec::new(), String::new());
    loop {
        let page = client.run(&format!("GET /versions?versions&max-keys=1{marker}"), "").await?;
        for version in page.all("Version") {
            let [key, id] = ["Key", "VersionId"].map(|name| elements(&version, name).concat());
            bodies.extend(client.run(&format!("GET /versions/{key}"), "").await?.body);
            client.run(&format!("DELETE /versions/{key}?versionId={id}"), "").await?;
        }
        let Ok(key) = page.first("NextKeyMarker") else { break };
        marker = format!("&key-marker={key}&version-id-marker={}", page.first("NextVersionIdMarker")?);
    }
    ensure!(bodies == b"54315431", "the second null version must replace the first: {bodies:?}");
    upload_parts(client, "/versions/abandoned", &[b"part"]).await?;
    client.run("DELETE /versions", "").await?;
    client.run("PUT /versions", "").await?;
    ensure!(client.run("GET /versions?uploads", "").await?.all("Upload").is_empty(), "an old upload is back");
    Ok(())
}

async fn one_of_many_racing_creations_succeeds(cluster: &Cluster) -> Result<()> {
    for (key, size) in [("small", 10), ("large", 100 << 10)] {
        let create = async |number: usize| {
            let mut client = cluster.nodes()[number % 3].s3();
            client
                .call(&format!("PUT /misc/{key}"), &[("if-none-match", "*")], vec![number as u8; size])
                .await
        };
        let statuses = Vec::from_iter(try_join_all((0..8).map(create)).await?.iter().map(|it| it.status));
        let winner = cluster.nodes()[0].s3().run(&format!("GET /misc/{key}"), "").await?.body[0];
        ensure!(
            statuses == Vec::from_iter((0..8).map(|it| if it == winner { 200 } else { 412 })),
            "{statuses:?}"
        );
    }
    Ok(())
}

async fn ranges_cross_chunks_and_parts(client: &mut S3Client) -> Result<()> {
    let first = (5 << 20) + 3;
    let data = random_bytes(first + CHUNK_BYTES + 9);
    let (id, list) = upload_parts(client, "/misc/parts", &[&data[..first], &data[first..]]).await?;
    for _ in ["first attempt", "retry"] {
        ensure!(
            client
                .run(&format!("POST /misc/parts?uploadId={id}"), &list)
                .await?
                .first("ETag")?
                .ends_with("-2\"")
        );
    }
    for range in [0..1, CHUNK_BYTES - 1..CHUNK_BYTES + 1, first - 5..first + 5, first..data.len()] {
        let header = format!("bytes={}-{}", range.start, range.end - 1);
        ensure!(
            client.call("GET /misc/parts", &[("range", &header)], "").await?.body == data[range],
            "{header}"
        );
    }
    ensure!(client.run("GET /misc/parts?partNumber=2", "").await?.body == data[first..]);
    // The copy computes from the bytes what the upload has combined from its parts.
    let copy = client.call("PUT /misc/copy", &[("x-amz-copy-source", "misc/parts")], "").await?;
    let original = client.call("HEAD /misc/parts", &[("x-amz-checksum-mode", "ENABLED")], "").await?;
    ensure!(copy.first("ChecksumCRC64NVME")? == original.header("x-amz-checksum-crc64nvme"));
    Ok(())
}

async fn unknown_operations_change_nothing(client: &mut S3Client) -> Result<()> {
    for line in [
        "PUT /misc/small?future",
        "DELETE /misc/small?retention",
        "DELETE /site?future",
        "PUT /misc?replication",
    ] {
        client.call(line, &[], "").await?.expect_error("NotImplemented")?;
    }
    for header in ["x-amz-mfa", "x-amz-server-side-encryption-customer-key", "x-amz-grant-read"] {
        client.call("PUT /misc/small", &[(header, "a")], "").await?.expect_error("NotImplemented")?;
    }
    client
        .call("PUT /misc/small", &[("x-amz-object-lock-legal-hold", "ON")], "")
        .await?
        .expect_error("InvalidRequest")?;
    let in_host = client.call("GET /small", &[("host", "misc.s3.example.com:9000")], "").await?;
    ensure!(in_host.success()?.body.len() == 10);
    Ok(())
}

async fn browsers_need_cors_rules(client: &mut S3Client) -> Result<()> {
    let origin = ("origin", "https://app.example.com");
    client.call("PUT /site/a", &[origin], "").await?.expect_error("AccessForbidden")?;
    client
        .call("GET /misc/small", &[("host", "rebound.example.com")], "")
        .await?
        .expect_error("AccessDenied")?;
    let rule = "<AllowedOrigin>https://*.example.com</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>";
    client
        .run("PUT /site?cors", format!("<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>"))
        .await?;
    ensure!(
        client.call("PUT /site/a", &[origin], "").await?.header("access-control-allow-origin") == origin.1
    );
    for (method, headers, status) in [("PUT", "", 200), ("GET", "", 403), ("PUT", "x-other", 403)] {
        let asked =
            [origin, ("access-control-request-method", method), ("access-control-request-headers", headers)];
        ensure!(
            client.call_anonymously("OPTIONS /site/a", &asked, b"").await?.status == status,
            "{method} {headers}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn lifecycle_rules_delete_only_what_they_select() -> Result<()> {
    let config = config("s3-lifecycle").nodes(1).setting("gc-retention", "2s").with_adjustable_clocks();
    let cluster = config.encrypted().start().await?;
    cluster.encrypt().await?;
    let node = &cluster.nodes()[0];
    let mut client = node.s3();
    client.run("PUT /logs", "").await?;
    client.run("PUT /logs?versioning", ENABLE_VERSIONING).await?;
    divide_buckets(&cluster).await?;
    for key in ["old/a", "kept", "kept", "kept", "kept", "later/a"] {
        client.run(&format!("PUT /logs/{key}"), "").await?;
    }
    client.call("PUT /logs/tagged", &[("x-amz-tagging", "life=short")], "").await?.success()?;
    upload_parts(&mut client, "/logs/abandoned", &[b"part"]).await?;
    let rules = [
        ("Enabled", "<Prefix>old/</Prefix>", "<Expiration><Days>1</Days></Expiration>"),
        ("Enabled", "<Prefix>later/</Prefix>", "<Expiration><Days>9</Days></Expiration>"),
        (
            "Enabled",
            "<Tag><Key>life</Key><Value>short</Value></Tag>",
            "<Expiration><Days>1</Days></Expiration>",
        ),
        ("Disabled", "", "<Expiration><Days>1</Days></Expiration>"),
        (
            "Enabled",
            "",
            "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>",
        ),
        (
            "Enabled",
            "",
            "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
             <NewerNoncurrentVersions>1</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
        ),
    ];
    let rules = rules.map(|(status, filter, action)| {
        format!("<Rule><Status>{status}</Status><Filter>{filter}</Filter>{action}</Rule>")
    });
    client
        .run(
            "PUT /logs?lifecycle",
            format!("<LifecycleConfiguration>{}</LifecycleConfiguration>", rules.concat()),
        )
        .await?;

    cluster.terminate(node.index).await?;
    cluster.set_clock_offset(node.index, 3 * 24 * 3600 * 1000)?;
    cluster.start(node.index)?;
    wait::until("the expiry", TIMEOUT, || async {
        let mut client = node.s3();
        let versions = client.run("GET /logs?versions", "").await?.all("Key");
        ensure!(
            versions == ["kept", "kept", "later/a", "old/a", "old/a", "tagged", "tagged"],
            "{versions:?}"
        );
        ensure!(client.list("logs", "").await? == ["kept", "later/a"]);
        ensure!(client.run("GET /logs?uploads", "").await?.all("Upload").is_empty());
        Ok(())
    })
    .await?;
    cluster.finish().await
}
