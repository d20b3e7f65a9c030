//! The table of the Raft groups of a node. So far, the control group is the only group, and it stores all keys.

use elastickv_consensus::GroupHandle;
use elastickv_txn::Coordinator;
use elastickv_types::GroupId;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

#[derive(Debug)]
pub struct Groups {
    pub(crate) control: Group,
}

#[derive(derive_more::Debug)]
#[debug("{:?}", coordinator.group())]
pub(crate) struct Group {
    pub coordinator: Coordinator,
    quorum: watch::Receiver<bool>,
}

impl Groups {
    pub fn start(control: Coordinator) -> Self {
        let quorum = watch_quorum(control.group().clone());
        Self { control: Group { coordinator: control, quorum } }
    }

    /// The group that stores the membership and the encryption state of the cluster.
    pub fn control(&self) -> &Coordinator {
        &self.control.coordinator
    }

    pub fn by_id(&self, id: GroupId) -> Option<&Coordinator> {
        (id == GroupId::CONTROL).then(|| self.control())
    }

    /// The id of the group that stores a key.
    pub fn id_of_key(&self, key: &[u8]) -> GroupId {
        self.of_key(key).handle().group()
    }

    /// An operation on several keys uses the group of its first key.
    pub(crate) fn of_key(&self, _key: &[u8]) -> &Group {
        &self.control
    }
}

impl Group {
    pub fn handle(&self) -> &GroupHandle {
        self.coordinator.group()
    }

    /// Waits until the group loses its quorum. A quorum that is already lost does not count, because the group itself
    /// then rejects the request.
    pub async fn quorum_lost(&self) {
        let mut quorum = self.quorum.clone();
        quorum.mark_unchanged();
        while quorum.changed().await.is_ok() {
            if !*quorum.borrow() {
                return;
            }
        }
        std::future::pending().await
    }
}

fn watch_quorum(group: GroupHandle) -> watch::Receiver<bool> {
    let (sender, receiver) = watch::channel(true);
    elastickv_sys::task::spawn(async move {
        let mut interval = tokio::time::interval(group.config().heartbeat);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = interval.tick() => {}
                () = sender.closed() => return,
            }
            let has_quorum = group.has_quorum();
            sender.send_if_modified(|current| std::mem::replace(current, has_quorum) != has_quorum);
        }
    });
    receiver
}
