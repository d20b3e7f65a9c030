//! The bodies of S3 requests: chunks, forms, XML documents and policies.

use super::{COSTLY_BYTES, target};
use crate::{FuzzTarget, MemoryLimit};

/// Six bytes of a policy can become a node of a B-tree.
const MEMORY: MemoryLimit = MemoryLimit { factor: 256, fixed: 64 << 10 };

pub const BODY: FuzzTarget =
    FuzzTarget { output: lists, ..target("s3-body", elastickv_s3::fuzz::body, bodies, costly, MEMORY) };

/// Lists grow by doubling. Four bytes of input can become an element.
fn lists(input: &[u8]) -> usize {
    (4 << 10) + 64 * input.len()
}

fn bodies() -> Vec<Vec<u8>> {
    let bodies = [
        "4;chunk-signature=00\r\n1234\r\n5\r\n56789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n",
        "--b\r\nContent-Disposition: form-data; name=key\r\n\r\n${filename}\r\n\
         --b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\r\n\r\nbytes\r\n--b--\r\n",
        "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>",
        "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter><And><Prefix>a&amp;</Prefix></And></Filter>\
         <Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration>\
         <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>",
        "<Tagging><TagSet><Tag><Key>&#x41;</Key><Value><![CDATA[b]]></Value></Tag></TagSet></Tagging>",
        r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":["s3:GetObject"],"Resource":"arn:aws:s3:::bucket/*"}}"#,
    ];
    bodies.map(Into::into).into()
}

fn costly() -> Vec<Vec<u8>> {
    let wide = format!("<Tagging>{}</Tagging>", "<a/>".repeat(COSTLY_BYTES / 4));
    [
        wide,
        "<a>".repeat(COSTLY_BYTES / 3),
        "1\r\na\r\n".repeat(COSTLY_BYTES / 6),
        "ffffffffffff\r\na".to_owned(),
    ]
    .map(Into::into)
    .into()
}
