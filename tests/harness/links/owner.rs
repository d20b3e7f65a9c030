//! Find the process that opened a loopback connection.
//!
//! `/proc/net/tcp` lists the ports and the inode of every socket, and `/proc/PID/fd` lists the inodes that a
//! process has open. The user that started the process can read both, if the process is traceable.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::NodeIndex;

/// Time limit for the lookup. The relay may accept a connection slightly before the socket appears in `/proc/PID/fd` of
/// the connecting process.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ConnectionOwner {
    Node(NodeIndex),
    /// A process that is not a node of the cluster.
    OtherProcess,
    /// No process was found, for example because the connection is closed.
    Unknown,
}

/// Find the process that connected from `client_address` to `accepted_at`.
pub(super) async fn find(
    client_address: SocketAddr,
    accepted_at: SocketAddr,
    nodes: impl Fn() -> BTreeMap<u32, NodeIndex>,
) -> ConnectionOwner {
    let begun = Instant::now();
    loop {
        // Nodes keep reconnecting over a reset link. These slow lookups must not stop the relays of the other links.
        let nodes = nodes();
        let lookup = tokio::task::spawn_blocking(move || look_up(client_address, accepted_at, &nodes));
        match lookup.await.unwrap_or(ConnectionOwner::Unknown) {
            ConnectionOwner::Unknown if begun.elapsed() < LOOKUP_TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(2)).await
            }
            found => return found,
        }
    }
}

fn look_up(client: SocketAddr, server: SocketAddr, nodes: &BTreeMap<u32, NodeIndex>) -> ConnectionOwner {
    let Some(inode) = inode(client, server) else { return ConnectionOwner::Unknown };
    let target = format!("socket:[{inode}]");
    if let Some((_, &index)) = nodes.iter().find(|&(&id, _)| has_open(&id.to_string(), &target)) {
        return ConnectionOwner::Node(index);
    }
    if has_open("self", &target) || is_open_in_any_process(&target) {
        ConnectionOwner::OtherProcess
    } else {
        ConnectionOwner::Unknown
    }
}

fn inode(client: SocketAddr, server: SocketAddr) -> Option<u64> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().skip(1).find_map(|line| {
        let mut columns = line.split_whitespace().skip(1);
        let (local, remote) = (columns.next()?, columns.next()?);
        let matches = port(local)? == client.port() && port(remote)? == server.port();
        if matches { columns.nth(6)?.parse().ok().filter(|&inode| inode != 0) } else { None }
    })
}

/// Parse the port of an address such as `0100007F:3A98`.
fn port(address: &str) -> Option<u16> {
    u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok()
}

fn is_open_in_any_process(target: &str) -> bool {
    let Ok(entries) = fs::read_dir("/proc") else { return false };
    entries.flatten().any(|entry| has_open(&entry.file_name().to_string_lossy(), target))
}

fn has_open(process: &str, target: &str) -> bool {
    let Ok(entries) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    entries.flatten().any(|entry| fs::read_link(entry.path()).is_ok_and(|link| link.as_os_str() == target))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[tokio::test]
    async fn the_owner_of_a_connection_is_found_in_this_process_and_in_a_child() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a listener");
        let address = listener.local_addr().expect("its address");
        let stream = tokio::net::TcpStream::connect(address).await.expect("connected");
        let (_accepted, client_address) = listener.accept().await.expect("accepted");
        assert_eq!(find(client_address, address, BTreeMap::new).await, ConnectionOwner::OtherProcess);
        drop(stream);

        let script = format!("exec 3<>/dev/tcp/127.0.0.1/{}; read -r _ <&3", address.port());
        let mut child =
            Command::new("bash").args(["-c", &script]).stdin(Stdio::null()).spawn().expect("bash");
        let (_accepted, client_address) = listener.accept().await.expect("accepted");
        let id = child.id();
        let nodes = || BTreeMap::from([(id, NodeIndex(2))]);
        assert_eq!(find(client_address, address, nodes).await, ConnectionOwner::Node(NodeIndex(2)));
        child.kill().expect("killed");
        child.wait().expect("reaped");
        assert_eq!(find(client_address, address, nodes).await, ConnectionOwner::Unknown);
    }
}
