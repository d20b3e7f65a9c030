//! Creates the Raft group of a new data group. Its *founders* are the replicas that it has from the start.

use elastickv_consensus::{GroupHandle, Member};
use elastickv_fsm::{CatalogReplica, DataGroup, ReplicaState};
use elastickv_store::replica_store_id;
use elastickv_types::{FullNodeId, ReplicaId};

use super::Hosting;

/// All founders have the same id, and later replicas have higher ids.
pub fn is_founder(group: &DataGroup, id: ReplicaId) -> bool {
    group.replicas.values().all(|replica| replica.id >= id)
}

impl Hosting {
    /// Initializes the group if it is new. The founders take turns, so that they do not split the votes. Each of them
    /// proposes the same membership, so it is safe if several do.
    pub(super) async fn found_group(&self, group: &GroupHandle, id: ReplicaId) {
        let Some(founders) = self.founders(group, id) else { return };
        let turn = founders.iter().take_while(|member| member.id() != group.me()).count() as u32;
        // The first founder also waits, so that the others have created their replicas when it asks for votes.
        tokio::time::sleep(group.config().heartbeat + group.config().longest_election_timeout() * turn).await;
        if self.founders(group, id).as_ref() == Some(&founders)
            && let Err(error) = group.initialize(founders).await
        {
            tracing::warn!(group = group.id().get(), error, "cannot initialize a new group");
        }
    }

    /// Returns `None` unless the group is new.
    fn founders(&self, group: &GroupHandle, id: ReplicaId) -> Option<Vec<Member>> {
        let founder = |(node, replica): (&FullNodeId, &CatalogReplica)| {
            let is_new = replica.id == id && replica.state == ReplicaState::Joining;
            let member = self.control.handle().member(*node).filter(|_| is_new)?;
            Some(Member { store_id: replica_store_id(group.id(), id), ..member })
        };
        self.store.groups().catalog().groups.get(&group.id())?.replicas.iter().map(founder).collect()
    }
}
