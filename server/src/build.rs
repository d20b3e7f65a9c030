//! The version of this build, and the cluster versions that it supports.

use elastickv_fsm::SupportedVersions;
use elastickv_proto::v1;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const SHA: &str = env!("ELASTICKV_BUILD_SHA");

pub fn own() -> v1::Build {
    let versions = SupportedVersions::of_this_build();
    v1::Build {
        version: VERSION.to_owned(),
        // A test replaces this text in the executable, so the optimizer must leave it in one piece.
        sha: std::hint::black_box(SHA).to_owned(),
        oldest_cluster_version: versions.oldest.0,
        newest_cluster_version: versions.newest.0,
    }
}

pub fn versions_of(build: &v1::Build) -> SupportedVersions {
    SupportedVersions::new(build.oldest_cluster_version, build.newest_cluster_version)
}
