//! Lets a repeated command recognize the work that it has begun (ADR 99).
//!
//! The cluster cannot tell that work from a similar one of another operator, or of its key policy.

use std::path::PathBuf;

use elastickv_types::RequestId;
use sha2::{Digest, Sha256};

use crate::client::Session;
use crate::client::contexts::Environment;
use crate::local_files;

/// After this time, the same command means a new change.
const MAX_AGE_SECONDS: u64 = 86_400;

/// A file beside the contexts, with the operation id of an unfinished command. It is optional, so errors are ignored.
pub struct ResumeNote {
    path: Option<PathBuf>,
    /// The id of an earlier run that has not seen its end.
    pub earlier: Option<RequestId>,
}

impl ResumeNote {
    /// `change` has the command, and the options that decide its effect. The session must know its cluster.
    pub fn of(session: &Session, change: &str) -> Self {
        let name = hex::encode(Sha256::digest(format!("{:?} {change}", session.facts().cluster_id)));
        let path = Environment::of_process().file.map(|file| file.with_file_name("unfinished").join(name));
        let earlier = path.as_ref().and_then(|path| {
            let id = uuid::Uuid::from_slice(&local_files::read_input(path).ok()?).ok()?;
            let age = id.get_timestamp()?.to_unix().0.abs_diff(session.request_unix_ms() / 1000);
            (age < MAX_AGE_SECONDS).then(|| RequestId::from_bytes(id.into_bytes()))
        });
        Self { path, earlier }
    }

    /// The id of the earlier run, if the running work has it.
    pub fn recognize(&self, running: &[u8]) -> Option<RequestId> {
        self.earlier.filter(|id| id.as_bytes() == running)
    }

    pub fn record(&self, id: RequestId) {
        if let Some(path) = &self.path
            && let Some(dir) = path.parent()
        {
            local_files::create_directory(dir).and_then(|()| local_files::replace(path, id.as_bytes())).ok();
        }
    }

    pub fn clear(&self) {
        if let Some(path) = &self.path {
            local_files::remove(path).ok();
        }
    }
}
