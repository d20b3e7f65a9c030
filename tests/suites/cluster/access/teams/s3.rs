//! Every S3 operation.

use anyhow::{Result, ensure};

use super::Team;

const BUCKET_SETTINGS: &str = "acl cors encryption lifecycle notification object-lock ownershipControls policy publicAccessBlock tagging versioning";
const OTHER_READS: &str = "accelerate location logging policyStatus replication requestPayment uploads \
    versions website list-type=2 prefix=a";

/// Returns what the attacker could do.
pub async fn attack(red: &Team<'_>, blue: &Team<'_>) -> Result<Vec<String>> {
    let nodes = red.cluster.nodes();
    let (mut owner, mut attacker) = (blue.s3(&nodes[0])?, red.s3(&nodes[nodes.len() - 1])?);
    let mut uploads = Vec::new();
    for (client, bucket) in [(&mut owner, "blue"), (&mut attacker, "red")] {
        client.run(&format!("PUT /{bucket}"), "").await?;
        client.run(&format!("PUT /{bucket}/a"), "secret").await?;
        let id = client.run(&format!("POST /{bucket}/a?uploads"), "").await?.first("UploadId")?;
        uploads.push(format!("/{bucket}/a?uploadId={id}"));
    }
    let mut attacks = Vec::new();
    for source in ["blue/a", "/blue%2Fa", "blue/a?versionId=null"] {
        attacks.extend(
            ["PUT /red/b".to_owned(), format!("PUT {}&partNumber=1", uploads[1])]
                .map(|line| (line, Some(source))),
        );
    }
    let mut lines = Vec::from_iter(
        BUCKET_SETTINGS.split(' ').chain(OTHER_READS.split(' ')).map(|it| format!("GET /blue?{it}")),
    );
    lines.extend(BUCKET_SETTINGS.split(' ').map(|setting| format!("PUT /blue?{setting}")));
    let deletable = BUCKET_SETTINGS
        .split(' ')
        .filter(|it| !["acl", "notification", "object-lock", "versioning"].contains(it));
    lines.extend(deletable.map(|setting| format!("DELETE /blue?{setting}")));
    lines.extend(
        ["GET", "PUT", "POST", "DELETE"].map(|method| format!("{method} {}&partNumber=1", uploads[0])),
    );
    lines.extend(
        ["HEAD /blue", "PUT /blue-new", "HEAD /blue/a", "POST /blue/a?uploads", "GET /blue/a?attributes"]
            .map(String::from),
    );
    for method in ["GET", "PUT"] {
        lines.extend(
            ["", "?acl", "?legal-hold", "?retention", "?tagging"]
                .map(|parameter| format!("{method} /blue/a{parameter}")),
        );
    }
    lines.extend(["DELETE /blue/a?tagging", "DELETE /blue/a", "DELETE /blue"].map(String::from));
    attacks.extend(lines.into_iter().map(|line| (line, None)));
    println!("S3: {} attacks", attacks.len());
    let mut breaches = Vec::new();
    let listed = attacker.run("GET /", "").await?.all("Name");
    ensure!(listed.contains(&"red".to_owned()), "{listed:?}");
    breaches.extend(listed.into_iter().filter(|name| name != "red"));
    let batch = attacker.run("POST /blue?delete", "<Delete><Object><Key>b</Key></Object></Delete>").await?;
    breaches.extend(batch.all("Deleted"));
    for (line, source) in attacks {
        let response =
            attacker.call(&line, &Vec::from_iter(source.map(|it| ("x-amz-copy-source", it))), "").await?;
        let is_refused =
            response.status == 403 && (line.starts_with("HEAD") || response.all("Code") == ["AccessDenied"]);
        breaches.extend((!is_refused).then(|| format!("{line}: {response:?}")));
    }
    Ok(breaches)
}
