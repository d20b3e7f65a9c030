//! Reserve free ports.
//!
//! A server binds its port some time after the test has chosen it. In the meantime, another test could choose the same
//! port, or the kernel could use it for an outgoing connection. To prevent the first problem, this process holds a lock
//! file for each block of ports until it exits. To prevent the second problem, all ports are below the kernel's range
//! for outgoing connections.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Mutex;

use anyhow::{Context, Result, bail};

use crate::process::locked;

const FIRST_PORT: u16 = 15_000;
const END_PORT: u16 = 32_000;
/// With one lock file for each port, a run of all tests would exceed the usual limit of open files.
const BLOCK_PORTS: u16 = 100;

struct Reservations {
    locks: Vec<File>,
    next_port: u16,
}

static RESERVED: Mutex<Reservations> = Mutex::new(Reservations { locks: Vec::new(), next_port: FIRST_PORT });

/// Returns a loopback address with a free port. No other test gets this port until this process exits.
pub fn free() -> Result<SocketAddr> {
    let mut reserved = locked(&RESERVED);
    while reserved.next_port < END_PORT {
        let port = reserved.next_port;
        if port.is_multiple_of(BLOCK_PORTS) {
            let lock = lock_file(port)?;
            if lock.try_lock().is_err() {
                reserved.next_port += BLOCK_PORTS;
                continue;
            }
            reserved.locks.push(lock);
        }
        reserved.next_port += 1;
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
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
        let again = lock_file(one.port() / BLOCK_PORTS * BLOCK_PORTS);
        assert!(again.expect("the lock file").try_lock().is_err(), "the lock is held");
    }
}
