//! Reserve free ports.
//!
//! A server binds its port some time after the test has chosen it. In the meantime, another test could choose the same
//! port, or the kernel could use it for an outgoing connection. To prevent the first problem, this process holds a lock
//! file for each port until it exits. To prevent the second problem, all ports are below the kernel's range for
//! outgoing connections.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Mutex;

use anyhow::{Context, Result, bail};

use crate::process::locked;

const FIRST_PORT: u16 = 15_000;
const END_PORT: u16 = 32_000;

static RESERVED: Mutex<BTreeMap<u16, File>> = Mutex::new(BTreeMap::new());

/// Returns a loopback address with a free port. No other test gets this port until this process exits.
pub fn free() -> Result<SocketAddr> {
    let mut reserved = locked(&RESERVED);
    for port in FIRST_PORT..END_PORT {
        if reserved.contains_key(&port) {
            continue;
        }
        let lock = lock_file(port)?;
        if lock.try_lock().is_ok() && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            reserved.insert(port, lock);
            return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        }
    }
    bail!("no free port between {FIRST_PORT} and {END_PORT}")
}

fn lock_file(port: u16) -> Result<File> {
    let dir = lock_dir();
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    File::create(dir.join(port.to_string())).context("cannot create a port's lock file")
}

/// Each user has a separate directory, because users cannot write each other's files.
fn lock_dir() -> PathBuf {
    std::env::temp_dir().join(format!("elastickv-ports-{}", rustix::process::getuid().as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_port_is_reserved_once() {
        let (one, other) = (free().expect("a port"), free().expect("another"));
        assert_ne!(one, other);
        let again = File::create(lock_dir().join(one.port().to_string()));
        assert!(again.expect("the lock file").try_lock().is_err(), "the lock is held");
    }
}
