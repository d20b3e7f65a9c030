//! Attacks on signatures, grants and public buckets.

use anyhow::{Result, ensure};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::s3::{Response, S3Client, rows};
use elastickv_tests::transcripts::Operator;
use elastickv_types::key_spaces::S3_CHUNKS;
use serde_json::json;

use super::{ENABLE_VERSIONING, add_user, config, random_bytes};

const SIGNED_CHUNKS: (&str, &str) = ("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD");

pub fn client(cluster: &Cluster, operator: &Operator, name: &str, grants: &str) -> Result<S3Client> {
    let tls = cluster.authority()?.http_client_config(None)?;
    Ok(cluster.nodes()[0].s3().with_tls(tls).with_credentials(add_user(operator, name, grants)?))
}

async fn start(config: ClusterConfig) -> Result<(Cluster, Operator, S3Client)> {
    let cluster = config.nodes(1).with_tls().start().await?;
    cluster.allow_public_data().await?;
    let operator = Operator::of(&cluster)?;
    let mut owner = client(&cluster, &operator, "shop", "all=bucket:shop*")?;
    owner.run("PUT /shop", "").await?;
    owner.run("PUT /shop/secret", "secret").await?;
    Ok((cluster, operator, owner))
}

/// The holder of a presigned upload adds a header.
async fn copy_with_a_presigned_upload(owner: &mut S3Client) -> Result<Response> {
    let line = owner.sign("PUT /shop/upload", &[]).presigned(600);
    owner.call_anonymously(&line, &[("x-amz-copy-source", "shop/secret")], b"").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_signature_allows_only_what_it_covers() -> Result<()> {
    let (cluster, operator, mut owner) = start(config("s3-signatures").setting("log-level", "debug")).await?;
    copy_with_a_presigned_upload(&mut owner).await?.expect_error("AccessDenied")?;
    let line = owner.sign("PUT /shop/upload", &[]).presigned(600);
    for forged in [
        format!("{line}&x-amz-copy-source=shop%2Fsecret"),
        line.replace("/upload", "/secret"),
        line.replace("=600", "=6000"),
    ] {
        owner.call_anonymously(&forged, &[], b"").await?.expect_error("SignatureDoesNotMatch")?;
    }
    owner.call_anonymously(&line, &[], b"allowed").await?.success()?;

    for condition in ["If-None-Match=%2A", "If-Match=other"] {
        let line = owner.sign(&format!("PUT /shop/upload?{condition}"), &[]).presigned(600);
        for unsigned in [&[][..], &[("if-match", "*")]] {
            owner.call_anonymously(&line, unsigned, b"").await?.expect_error("PreconditionFailed")?;
        }
    }
    signed_chunks(&cluster, &mut owner).await?;
    version_2(&cluster, &mut owner).await?;
    forms(&cluster, &mut owner).await?;
    ensure!(owner.list("shop", "").await? == ["chunked", "form/a", "secret", "upload"]);
    grants(&cluster, &operator, &mut owner).await?;
    public_reads(&mut owner, &mut client(&cluster, &operator, "stranger", "all=bucket:own")?).await?;
    public_listings(&mut owner).await?;
    required_tls(&mut owner).await?;

    let mut download = {
        owner.run("PUT /shop/large", random_bytes(24 << 20)).await?;
        client(&cluster, &operator, "reader", "read=bucket:shop")?.begin("GET /shop/large", &[], 0).await?
    };
    let mut response = download.read_head().await?.success()?;
    operator.run_successfully("user revoke reader read=bucket:shop")?;
    ensure!(download.read_body(&mut response).await.is_err(), "a download outlives its grant");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_an_unsigned_header_turns_an_upload_into_a_copy() -> Result<()> {
    let (cluster, _, mut owner) =
        start(config("s3-unsigned").setting("testing-without", "signed-headers")).await?;
    copy_with_a_presigned_upload(&mut owner).await?.success()?;
    ensure!(owner.run("GET /shop/upload", "").await?.body == b"secret");
    cluster.finish().await
}

async fn signed_chunks(cluster: &Cluster, owner: &mut S3Client) -> Result<()> {
    let request = owner.sign("PUT /shop/chunked", &[SIGNED_CHUNKS, ("x-amz-decoded-content-length", "6")]);
    let mut signer = request.clone();
    let [first, second, end] = [&b"abc"[..], b"def", b""].map(|data| signer.chunk(data));
    let altered = String::from_utf8_lossy(&second).replace("\ndef", "\ndeg").into_bytes();
    for (chunks, code) in [
        (vec![&first, &second], "IncompleteBody"),
        (vec![&first], "IncompleteBody"),
        (vec![&first, &end], "SignatureDoesNotMatch"),
        (vec![&second, &first, &end], "SignatureDoesNotMatch"),
        (vec![&first, &altered, &end], "SignatureDoesNotMatch"),
    ] {
        let body = Vec::from_iter(chunks.into_iter().flatten().copied());
        owner.send(&request.head(body.len()), &body).await?.expect_error(code)?;
    }
    owner.call("GET /shop/chunked", &[], "").await?.expect_error("NoSuchKey")?;
    let body = [first, second, end].concat();
    owner.send(&request.head(body.len()), &body).await?.success()?;

    // The node stores the beginning of a huge chunk before its end has arrived, so it does not buffer the chunk.
    let length = (4_u64 << 30).to_string();
    let mut upload = owner
        .begin("PUT /shop/huge", &[SIGNED_CHUNKS, ("x-amz-decoded-content-length", &length)], 5 << 30)
        .await?;
    upload.write(b"100000000;chunk-signature=00\r\n").await?;
    upload.write(&vec![0; 24 << 20]).await?;
    ensure!(rows(&cluster.nodes()[0].client(), S3_CHUNKS).await?.len() > 8);
    Ok(())
}

async fn version_2(cluster: &Cluster, owner: &mut S3Client) -> Result<()> {
    let key =
        hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, owner.credentials.secret_access_key.as_bytes());
    let sign =
        |method, expires, path| hmac::sign(&key, format!("{method}\n\n\n{expires}\n{path}").as_bytes());
    let id = owner.credentials.access_key_id.clone();
    let line = |method, expires: u64, path| {
        let signature = BASE64_STANDARD.encode(sign(method, expires, path)).replace('+', "%2B");
        format!("{method} {path}?AWSAccessKeyId={id}&Expires={expires}&Signature={signature}")
    };
    let tomorrow = jiff::Timestamp::now().as_second().cast_unsigned() + 86_400;
    owner
        .call_anonymously(&line("GET", tomorrow + 7 * 86_400, "/shop/secret"), &[], b"")
        .await?
        .expect_error("AccessDenied")?;
    ensure!(
        owner.call_anonymously(&line("GET", tomorrow, "/shop/secret"), &[], b"").await?.body == b"secret"
    );
    owner.call_anonymously(&line("GET", 1, "/shop/secret"), &[], b"").await?.expect_error("AccessDenied")?;
    let upload = line("PUT", tomorrow, "/shop/upload");
    for (forged, headers) in [
        (upload.clone(), &[("x-amz-copy-source", "shop/secret")][..]),
        (upload.clone(), &[("content-type", "text/html;x=é")]),
        (format!("{upload}&X-Amz-Copy-Source=shop/secret"), &[]),
        (format!("{upload}&tagging"), &[]),
        (line("GET", tomorrow, "/shop/upload") + "&attributes", &[]),
    ] {
        owner.call_anonymously(&forged, headers, b"").await?.expect_error("SignatureDoesNotMatch")?;
    }
    let refusal =
        owner.call_anonymously(&line("GET", tomorrow, "/shop/a").replace("/a?", "/b?"), &[], b"").await?;
    let expected = sign("GET", tomorrow, "/shop/b");
    let visible = format!("{refusal:?}{}", cluster.nodes()[0].process.log());
    ensure!(
        !visible.contains(&BASE64_STANDARD.encode(expected)) && !visible.contains(&hex::encode(expected))
    );
    refusal.expect_error("SignatureDoesNotMatch")
}

async fn forms(cluster: &Cluster, owner: &mut S3Client) -> Result<()> {
    let signer = owner.sign("POST /shop", &[]);
    let credential = signer.credential();
    let conditions = json!([{"bucket": "shop"}, ["starts-with", "$key", "form/"], ["content-length-range", 1, 9], {"x-amz-credential": credential}]);
    let encode = |expiration| {
        BASE64_STANDARD.encode(json!({"expiration": expiration, "conditions": conditions}).to_string())
    };
    let (policy, expired) = (encode("2999-01-01T00:00:00Z"), encode("2001-01-01T00:00:00Z"));
    let (signature, of_expired) = (signer.sign(&policy), signer.sign(&expired));
    let valid = [
        ("key", "form/a"),
        ("policy", &policy),
        ("x-amz-credential", &credential),
        ("x-amz-signature", &signature),
    ];
    let form = |changes: &[(&str, &str)], file: &str| {
        let file = [("file", file)];
        let field = |(name, value): &(&str, &str)| {
            format!("--b\r\nContent-Disposition: form-data; name={name}\r\n\r\n{value}\r\n")
        };
        String::from_iter(valid.iter().chain(changes).chain(&file).map(field)) + "--b--\r\n"
    };
    let content_type = [("content-type", "multipart/form-data; boundary=b")];
    let (long, chunks) = ("a".repeat(1 << 20), rows(&cluster.nodes()[0].client(), S3_CHUNKS).await?.len());
    for (body, code) in [
        (form(&[("key", "secret")], "a"), "AccessDenied"),
        (form(&[("acl", "public-read")], "a"), "AccessDenied"),
        (form(&[("policy", &expired), ("x-amz-signature", &of_expired)], "a"), "AccessDenied"),
        (form(&[("x-amz-signature", &of_expired)], &long), "SignatureDoesNotMatch"),
        (form(&[("x-ignore-a", &long)], "a"), "MaxPostPreDataLengthExceeded"),
        (form(&[], &long), "EntityTooLarge"),
        (form(&[], ""), "EntityTooSmall"),
    ] {
        owner.call_anonymously("POST /shop", &content_type, body.as_bytes()).await?.expect_error(code)?;
    }
    // The huge upload may still be writing its last chunks.
    ensure!(rows(&cluster.nodes()[0].client(), S3_CHUNKS).await?.len() <= chunks.max(48));
    let headers = [content_type[0], ("x-amz-acl", "public-read")];
    owner.call_anonymously("POST /shop", &headers, form(&[], "file").as_bytes()).await?.success()?;
    owner.call_anonymously("GET /shop/form/a", &[], b"").await?.expect_error("AccessDenied")
}

async fn grants(cluster: &Cluster, operator: &Operator, owner: &mut S3Client) -> Result<()> {
    let mut app = client(cluster, operator, "app", "write=bucket:shop/app/*")?;
    owner.run("PUT /shop?versioning", ENABLE_VERSIONING).await?;
    owner.run("PUT /shop-other", "").await?;
    let version = app.run("PUT /shop/app/a", "a").await?.header("x-amz-version-id").to_owned();
    ensure!(
        app.list("shop", "prefix=app%2F").await? == ["app/a"]
            && app.run("GET /", "").await?.all("Name") == ["shop"]
    );
    for (line, headers) in [
        ("GET /shop/secret", &[][..]),
        ("GET /shop?prefix=app", &[]),
        ("GET /shop?policy", &[]),
        ("PUT /shop/apps", &[]),
        ("PUT /shop/app/b", &[("x-amz-copy-source", "shop/secret")]),
        ("PUT /shop/app/b", &[("x-amz-acl", "public-read")]),
        ("PUT /shop?versioning", &[]),
        (&format!("DELETE /shop/app/a?versionId={version}"), &[]),
    ] {
        app.call(line, headers, "").await?.expect_error("AccessDenied")?;
    }
    let mut manager = client(cluster, operator, "manager", "manage=bucket:shop")?;
    for line in [
        "PUT /shop/secret?acl",
        "PUT /shop?acl",
        "PUT /shop?policy",
        "DELETE /shop?publicAccessBlock",
        "PUT /shop?lifecycle",
    ] {
        manager.call(line, &[("x-amz-acl", "public-read")], "").await?.expect_error("AccessDenied")?;
    }
    let both = "<Delete><Object><Key>secret</Key></Object><Object><Key>app/a</Key></Object></Delete>";
    let result = app.run("POST /shop?delete", both).await?;
    ensure!(result.all("Code") == ["AccessDenied"] && result.all("Deleted").len() == 1, "{result:?}");
    Ok(())
}

async fn public_reads(owner: &mut S3Client, stranger: &mut S3Client) -> Result<()> {
    let statement = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::shop/form/*"});
    let policy = json!({"Statement": [statement]}).to_string();
    for unenforced in [policy.replace("GetObject", "PutObject"), policy.replace("Allow", "Deny")] {
        owner.call("PUT /shop?policy", &[], unenforced).await?.expect_error("NotImplemented")?;
    }
    owner.run("PUT /shop?policy", policy).await?;
    owner.call("PUT /shop/public", &[("x-amz-acl", "public-read")], "").await?.success()?;
    for (line, status) in [
        ("GET /shop/form/a", 200),
        ("GET /shop/public", 200),
        ("GET /shop/form/a?response-content-type=text%2Fhtml", 400),
        ("GET /shop/form/a?versionId=null", 403),
        ("GET /shop/form/a?tagging", 403),
        ("PUT /shop/form/a", 403),
        ("GET /shop/secret", 403),
        ("GET /shop/missing", 403),
        ("GET /shop/secret?versionId=x", 403),
        ("GET /shop", 403),
        ("GET /missing/a", 403),
    ] {
        ensure!(owner.call_anonymously(line, &[], b"").await?.status == status, "{line}");
        // Only a signed request may replace the headers of the response.
        ensure!(
            stranger.call(line, &[], "").await?.status == if status == 400 { 200 } else { status },
            "{line}"
        );
    }
    let private = stranger.call("GET /shop/secret", &[], "").await?.first("Message")?;
    for line in ["GET /shop/missing", "GET /missing/a"] {
        ensure!(stranger.call(line, &[], "").await?.first("Message")? == private, "{line}");
    }
    stranger.run("PUT /own", "").await?;
    for (source, status) in
        [("shop/public", 200), ("shop/form/a", 200), ("shop/secret", 403), ("shop/missing", 403)]
    {
        ensure!(
            stranger.call("PUT /own/copy", &[("x-amz-copy-source", source)], "").await?.status == status,
            "{source}"
        );
    }
    let flags =
        "<IgnorePublicAcls>true</IgnorePublicAcls><RestrictPublicBuckets>true</RestrictPublicBuckets>";
    owner
        .run(
            "PUT /shop?publicAccessBlock",
            format!("<PublicAccessBlockConfiguration>{flags}</PublicAccessBlockConfiguration>"),
        )
        .await?;
    for line in ["GET /shop/form/a", "GET /shop/public"] {
        owner.call_anonymously(line, &[], b"").await?.expect_error("AccessDenied")?;
    }
    Ok(())
}

async fn public_listings(owner: &mut S3Client) -> Result<()> {
    for (acl, status) in [("public-read", 200), ("private", 403)] {
        owner.call("PUT /shop-site", &[("x-amz-acl", acl)], "").await?.success()?;
        ensure!(owner.call_anonymously("GET /shop-site", &[], b"").await?.status == status, "{acl}");
    }
    // `mc anonymous set download` sends one of these conditions, depending on its version.
    for (operator, value, of_subfolder) in [("StringEquals", "pub", 403), ("StringLike", "pub*", 200)] {
        let statement = json!({
            "Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:ListBucket"], "Sid": "",
            "Resource": ["arn:aws:s3:::shop-site"], "Condition": {operator: {"s3:prefix": [value]}},
        });
        let policy = json!({"Statement": [statement]}).to_string();
        owner
            .call("PUT /shop-site?policy", &[], policy.replace("s3:prefix", "aws:Referer"))
            .await?
            .expect_error("NotImplemented")?;
        owner.run("PUT /shop-site?policy", policy).await?;
        for (query, status) in
            [("?prefix=pub", 200), ("?prefix=pub%2Fa", of_subfolder), ("?prefix=pu", 403), ("", 403)]
        {
            ensure!(
                owner.call_anonymously(&format!("GET /shop-site{query}"), &[], b"").await?.status == status,
                "{operator} {query}"
            );
        }
    }
    Ok(())
}

async fn required_tls(owner: &mut S3Client) -> Result<()> {
    let through_proxy = [("x-forwarded-proto", "http")];
    owner.call("GET /shop/secret", &through_proxy, "").await?.success()?;
    let statement = json!({
        "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": ["arn:aws:s3:::shop", "arn:aws:s3:::shop/*"],
        "Condition": {"Bool": {"aws:SecureTransport": "false"}},
    });
    owner.run("PUT /shop?policy", json!({"Statement": [statement]}).to_string()).await?;
    ensure!(owner.run("GET /shop?policyStatus", "").await?.first("IsPublic")? == "false");
    for line in ["GET /shop/secret", "PUT /shop/upload", "GET /shop"] {
        owner.call(line, &through_proxy, "").await?.expect_error("AccessDenied")?;
        owner.run(line, "").await?;
    }
    owner.call("DELETE /shop?policy", &through_proxy, "").await?.success().map(drop)
}
