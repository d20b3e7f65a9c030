//! A cache of cluster members, so that commands work while the given endpoint is down.
//!
//! The file is stored beside the context file. The cache may be missing or outdated, so it is not trusted. A node at a
//! cached address must report the cached cluster id, and must pass the usual TLS checks.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use elastickv_client::raw::KnownMembers;
use elastickv_sys::private_files::{self, OthersAccess};
use elastickv_types::PeerAddress;
use serde::{Deserialize, Serialize};

use crate::local_files;

const MAX_FILE_BYTES: u64 = 1 << 20;
/// If the cache has more clusters, the least recently updated clusters are dropped.
const MAX_CLUSTERS: usize = 50;
/// How long to wait for the lock of the file. After this time, the update of the cache is skipped.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KnownCluster {
    pub cluster_id: String,
    /// The endpoints through which earlier commands have reached this cluster.
    pub endpoints: BTreeSet<String>,
    /// The addresses that the members advertise.
    pub members: BTreeSet<String>,
}

impl KnownCluster {
    fn has(&self, address: &str) -> bool {
        self.endpoints.contains(address) || self.members.contains(address)
    }

    pub fn members(&self) -> Option<KnownMembers> {
        let addresses = self.members.union(&self.endpoints).filter_map(|address| address.parse().ok());
        Some(KnownMembers { cluster_id: self.cluster_id.parse().ok()?, addresses: addresses.collect() })
    }
}

/// The path of the cache, if there is one.
#[derive(Clone, Debug, Default)]
pub struct MembersFile(Option<PathBuf>);

impl MembersFile {
    pub fn beside(contexts: &Path) -> Self {
        Self(Some(contexts.with_file_name("members.json")))
    }

    /// Finds the cluster with the id `pinned`. Without an id, this method finds the cluster that answered at one of the
    /// endpoints.
    ///
    /// A loopback endpoint may be a tunnel that now points to another cluster. Loopback endpoints are therefore
    /// ignored, with two exceptions: a member advertises the address, or the user passed `--expect-cluster`
    /// (`is_named`).
    pub fn find(
        &self,
        endpoints: &[PeerAddress],
        pinned: Option<String>,
        is_named: bool,
    ) -> Option<KnownCluster> {
        let leads_to = |known: &KnownCluster, endpoint: &PeerAddress| {
            let has_answered = known.endpoints.contains(endpoint.as_str());
            known.members.contains(endpoint.as_str())
                || (has_answered && (is_named || !is_loopback(endpoint)))
        };
        self.load().into_iter().find(|known| match &pinned {
            Some(id) => known.cluster_id == *id,
            None => endpoints.iter().any(|endpoint| leads_to(known, endpoint)),
        })
    }

    /// Updates the entry of a cluster. Its addresses are removed from the entries of all other clusters.
    pub fn remember(&self, found: &KnownCluster) {
        let Some(path) = &self.0 else { return };
        // Errors are ignored, because the cache is optional.
        if let Ok(Some(_lock)) = local_files::lock(path, LOCK_TIMEOUT)
            && let Ok(text) = serde_json::to_vec_pretty(&upsert(self.load(), found))
        {
            let _ = local_files::replace(path, &text);
        }
    }

    fn load(&self) -> Vec<KnownCluster> {
        let read = |path: &PathBuf| private_files::read(path, OthersAccess::Read, MAX_FILE_BYTES).ok();
        self.0.as_ref().and_then(|path| serde_json::from_slice(&read(path)?).ok()).unwrap_or_default()
    }
}

pub fn is_loopback(address: &PeerAddress) -> bool {
    let host = address.as_str().rsplit_once(':').map_or("", |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

fn upsert(mut all: Vec<KnownCluster>, found: &KnownCluster) -> Vec<KnownCluster> {
    all.retain(|known| known.cluster_id != found.cluster_id);
    for known in &mut all {
        known.endpoints.retain(|address| !found.has(address));
        known.members.retain(|address| !found.has(address));
    }
    all.retain(|known| !known.members.is_empty());
    all.push(found.clone());
    let surplus = all.len().saturating_sub(MAX_CLUSTERS);
    all.split_off(surplus)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test inspects its own files")]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn known(id: &str, endpoints: &[&str], members: &[&str]) -> KnownCluster {
        let set = |all: &[&str]| all.iter().map(ToString::to_string).collect();
        KnownCluster { cluster_id: id.to_owned(), endpoints: set(endpoints), members: set(members) }
    }

    fn endpoint(text: &str) -> [PeerAddress; 1] {
        [text.parse().unwrap()]
    }

    #[test]
    fn finds_clusters_by_address_or_pinned_id_in_a_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let contexts = dir.path().join("new/admin.yaml");
        let file = MembersFile::beside(&contexts);
        assert_eq!(file.find(&endpoint("a:1"), None, false), None);
        let clusters = [known("one", &["vip:1"], &["a:1", "b:1"]), known("two", &[], &["c:1"])];
        std::thread::scope(|scope| {
            for cluster in &clusters {
                scope.spawn(|| file.remember(cluster));
            }
        });
        for address in ["vip:1", "a:1", "b:1"] {
            assert_eq!(file.find(&endpoint(address), None, false).as_ref(), clusters.first(), "{address}");
        }
        assert_eq!(file.find(&endpoint("a:1"), Some("two".to_owned()), false).as_ref(), clusters.last());
        assert_eq!(file.find(&endpoint("d:1"), None, false), None);

        let path = contexts.with_file_name("members.json");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o666)).unwrap();
        assert_eq!(file.find(&endpoint("a:1"), None, false), None, "others can write the file");
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "nonsense").unwrap();
        assert_eq!(file.find(&endpoint("a:1"), None, false), None);
    }

    #[test]
    fn a_loopback_endpoint_matches_only_if_it_is_advertised_or_the_cluster_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let file = MembersFile::beside(&dir.path().join("admin.yaml"));
        let tunnels = ["localhost:1", "127.0.0.1:1", "[::1]:1"];
        let cluster = known("one", &tunnels, &["a:1", "127.0.0.1:2"]);
        file.remember(&cluster);
        for tunnel in tunnels {
            assert_eq!(file.find(&endpoint(tunnel), None, false), None, "{tunnel}");
            assert_eq!(file.find(&endpoint(tunnel), None, true).as_ref(), Some(&cluster), "{tunnel}");
            let pinned = file.find(&endpoint(tunnel), Some("one".to_owned()), false);
            assert_eq!(pinned.as_ref(), Some(&cluster), "{tunnel}");
        }
        assert_eq!(file.find(&endpoint("127.0.0.1:2"), None, false), Some(cluster));
    }

    #[test]
    fn an_address_belongs_to_the_cluster_that_answered_there_last() {
        let before = vec![known("one", &["vip:1"], &["a:1", "b:1"]), known("two", &[], &["c:1"])];
        let found = known("three", &[], &["b:1", "c:1"]);
        let after = upsert(before, &found);
        assert_eq!(after, [known("one", &["vip:1"], &["a:1"]), found]);
        let many = (0..MAX_CLUSTERS + 3).fold(Vec::new(), |all, number| {
            upsert(all, &known(&number.to_string(), &[], &[&format!("a:{}", number + 1)]))
        });
        assert_eq!((many.len(), many[0].cluster_id.as_str()), (MAX_CLUSTERS, "3"));
    }
}
