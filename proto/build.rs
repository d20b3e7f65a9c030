//! Generates Rust code from the .proto files. It uses the `protox` crate, so `protoc` is not required.

#![allow(clippy::disallowed_methods, reason = "a build script writes what it generates")]

use std::path::{Path, PathBuf};

const FILES: &[&str] = &[
    "raw_kv.proto",
    "transactional_kv.proto",
    "raft_admin.proto",
    "distribution.proto",
    "admin.proto",
    "encryption_admin.proto",
    "elastickv/v1/activity.proto",
    "elastickv/v1/audit.proto",
    "elastickv/v1/backup.proto",
    "elastickv/v1/certificates.proto",
    "elastickv/v1/cluster.proto",
    "elastickv/v1/data.proto",
    "elastickv/v1/dynamodb.proto",
    "elastickv/v1/encryption.proto",
    "elastickv/v1/jobs.proto",
    "elastickv/v1/key_upkeep.proto",
    "elastickv/v1/peer.proto",
    "elastickv/v1/ranges.proto",
    "elastickv/v1/recovery.proto",
    "elastickv/v1/s3.proto",
    "elastickv/v1/settings.proto",
    "elastickv/v1/sharing.proto",
    "elastickv/v1/sqs.proto",
    "elastickv/v1/txn.proto",
    "elastickv/v1/users.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = protox::compile(FILES, ["proto"])?;
    let bytes = protox::prost::Message::encode_to_vec(&descriptors);
    std::fs::write(out.join("descriptors.bin"), bytes)?;
    tonic_prost_build::configure()
        .codec_path("crate::codec::MessageCodec")
        .bytes(".")
        .skip_debug(["."])
        .enum_attribute(".elastickv.v1.Role", "#[derive(Debug)]")
        .compile_fds(descriptors)?;
    for package in ["_.rs", "elastickv.v1.rs"] {
        use_native_async_methods(&out.join(package))?;
    }
    Ok(())
}

/// `async_trait` gives each method lifetime bounds. With these, the compiler cannot use its cache, and proves again in
/// each method that the whole state of a node is `Sync` (rust-lang/rust#87012).
fn use_native_async_methods(generated: &Path) -> std::io::Result<()> {
    let code = std::fs::read_to_string(generated)?;
    std::fs::write(generated, code.replace("#[async_trait]", "#[trait_variant::make(Send)]"))
}
