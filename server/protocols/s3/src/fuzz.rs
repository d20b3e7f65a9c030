//! The entry point for fuzz tests. It panics if a decoder gives an inconsistent result.

use bytes::Bytes;
use futures_util::{FutureExt, stream};
use http::{HeaderMap, HeaderValue};

use crate::error::Result;
use crate::payload::Payload;
use crate::settings::{Policy, Setting};
use crate::xml::Element;

/// The input is the body of a request. Its first byte tells XML, a policy, a form and chunks apart.
pub fn body(input: &[u8]) {
    match input.first() {
        Some(b'<') => document(input),
        Some(b'{') => drop(Policy::parse(input, "bucket")),
        _ => {
            // The result must not depend on how the network divides the bytes.
            let [whole, divided] =
                [usize::MAX, 7].map(|size| decode(input, size).now_or_never().and_then(Result::ok));
            assert_eq!(whole, divided);
        }
    }
}

fn document(input: &[u8]) {
    for setting in [
        Setting::Cors,
        Setting::Lifecycle,
        Setting::Tags,
        Setting::PublicAccessBlock,
        Setting::Notifications,
        Setting::ObjectLock,
    ] {
        let root = setting.root();
        if let Ok(valid) = Element::parse(input, root).and_then(|document| setting.validate(document)) {
            assert_eq!(setting.validate(valid.clone()), Ok(valid));
        }
    }
}

async fn decode(input: &[u8], piece_bytes: usize) -> Result<Vec<u8>> {
    let mut rest = Bytes::copy_from_slice(input);
    let pieces = std::iter::from_fn(move || {
        (!rest.is_empty()).then(|| Ok(rest.split_to(piece_bytes.min(rest.len()))))
    });
    let mut payload = Payload::new(Box::pin(stream::iter(pieces)), None);
    if input.starts_with(b"-") {
        payload.read_form("multipart/form-data; boundary=b").await?;
    } else {
        let mut headers = HeaderMap::new();
        headers
            .insert("x-amz-content-sha256", HeaderValue::from_static("STREAMING-UNSIGNED-PAYLOAD-TRAILER"));
        headers.insert("x-amz-trailer", HeaderValue::from_static("x-amz-checksum-crc32"));
        payload.expect_hashes(&headers, None)?;
        payload.expect_checksum(&headers)?;
    }
    let mut bytes = Vec::new();
    while let Some(more) = payload.next().await? {
        bytes.extend_from_slice(&more);
    }
    Ok(bytes)
}
