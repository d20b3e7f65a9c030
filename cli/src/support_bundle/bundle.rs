//! The archive of a support bundle, and its manifest.

use std::io;

use flate2::{Compression, GzBuilder};
use sha2::{Digest, Sha256};

use super::reports::{BundledFile, LeftOut};
use crate::output::amounts::{Decimal, utc};

const ALWAYS_LEFT_OUT: [(&str, &str); 4] = [
    ("keys and values of users", "they are never requested"),
    ("DEKs, wrapped or not", "they must not leave the cluster"),
    ("the settings kek and kek-previous", "confidential (reports can still name a KEK)"),
    ("tokens, private keys of certificates", "they give access to the cluster"),
];

#[derive(Debug)]
pub struct Bundle {
    files: Vec<(String, Vec<u8>)>,
    left_out: Vec<LeftOut>,
}

impl Bundle {
    pub fn new() -> Self {
        let left_out =
            |(what, because): (&str, &str)| LeftOut { what: what.to_owned(), because: because.to_owned() };
        Self { files: Vec::new(), left_out: ALWAYS_LEFT_OUT.map(left_out).into() }
    }

    pub fn put(&mut self, name: impl Into<String>, text: String) {
        self.files.push((name.into(), text.into_bytes()));
    }

    pub fn leave_out(&mut self, what: impl Into<String>, because: impl Into<String>) {
        self.left_out.push(LeftOut { what: what.into(), because: because.into() });
    }

    /// Returns the compressed tar archive, the list of included files, and the list of omitted data.
    pub fn finish(
        self,
        cluster: &str,
        unix_ms: u64,
    ) -> io::Result<(Vec<u8>, Vec<BundledFile>, Vec<LeftOut>)> {
        let entry = |(name, bytes): &(String, Vec<u8>)| BundledFile {
            name: name.clone(),
            bytes: Decimal(bytes.len() as u64),
            sha256: hex::encode(Sha256::digest(bytes)),
        };
        let listed: Vec<BundledFile> = self.files.iter().map(entry).collect();
        let manifest = manifest(cluster, unix_ms, &listed, &self.left_out).into_bytes();
        let seconds = unix_ms / 1000;
        let gzip = GzBuilder::new().mtime(u32::try_from(seconds).unwrap_or(0));
        let mut archive = tar::Builder::new(gzip.write(Vec::new(), Compression::default()));
        for (name, bytes) in [("MANIFEST.md".to_owned(), manifest)].iter().chain(&self.files) {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(seconds);
            archive.append_data(&mut header, name, bytes.as_slice())?;
        }
        Ok((archive.into_inner()?.finish()?, listed, self.left_out))
    }
}

fn manifest(cluster: &str, unix_ms: u64, files: &[BundledFile], left_out: &[LeftOut]) -> String {
    let cell = |text: &str| text.replace(['\n', '|'], " ");
    let mut out = format!("# Support bundle of {cluster}\n\n");
    out += &format!("Taken {} by elastickv-admin {}.\n\n", utc(unix_ms), env!("CARGO_PKG_VERSION"));
    out += "## Content\n\n| file | bytes | sha256 |\n|---|---|---|\n";
    for BundledFile { name, bytes, sha256 } in files {
        out += &format!("| {} | {bytes} | {sha256} |\n", cell(name));
    }
    out += "\n## Left out\n\n| what | because |\n|---|---|\n";
    for LeftOut { what, because } in left_out {
        out += &format!("| {} | {} |\n", cell(what), cell(because));
    }
    out
}
