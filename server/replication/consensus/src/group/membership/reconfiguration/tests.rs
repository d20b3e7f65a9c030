//! Tries membership changes in every order, and with every combination of stopped members. The clusters have three or
//! five voters, plus one new member. The decisions are compared with the table `allowed.txt`. To update the table, run:
//!
//! ```sh
//! UPDATE_GOLDEN=1 cargo test -p elastickv-consensus reconfiguration
//! ```

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::LazyLock;

use super::*;

type Nodes = BTreeSet<FullNodeId>;
type Check = fn(&MembershipChange, &Membership, &Nodes) -> Result<(), MembershipChangeError>;

/// Columns of the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Case {
    RemoveLiveVoter,
    RemoveDeadVoter,
    PromoteLiveLearner,
    PromoteDeadLearner,
    AddLearner,
    RemoveLearner,
}

const CASES: [(Case, &str); 6] = [
    (Case::RemoveLiveVoter, "remove live voter"),
    (Case::RemoveDeadVoter, "remove dead voter"),
    (Case::PromoteLiveLearner, "promote live learner"),
    (Case::PromoteDeadLearner, "promote dead learner"),
    (Case::AddLearner, "add learner"),
    (Case::RemoveLearner, "remove learner"),
];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Cluster {
    voters: Nodes,
    learners: Nodes,
    /// Nodes that can still be added. A removed member is never added again.
    candidates: Nodes,
}

impl Cluster {
    fn membership(&self) -> Membership {
        let members = self.voters.union(&self.learners).map(|id| (*id, member(*id))).collect();
        Membership { voters: vec![self.voters.clone()], members }
    }

    /// Whether a majority is running. This function deliberately shares no code with the check under test.
    fn can_decide(&self, live: &Nodes) -> bool {
        let answering = self.voters.iter().filter(|id| live.contains(id)).count();
        let silent = self.voters.len() - answering;
        answering > silent
    }

    fn changes(&self, live: &Nodes) -> Vec<(Case, MembershipChange, Cluster)> {
        let mut changes = Vec::new();
        for &id in &self.voters {
            let mut after = self.clone();
            after.voters.remove(&id);
            let case = if live.contains(&id) { Case::RemoveLiveVoter } else { Case::RemoveDeadVoter };
            changes.push((case, MembershipChange::Remove(id), after));
        }
        for &id in &self.learners {
            let mut after = self.clone();
            after.learners.remove(&id);
            changes.push((Case::RemoveLearner, MembershipChange::Remove(id), after.clone()));
            after.voters.insert(id);
            let case = if live.contains(&id) { Case::PromoteLiveLearner } else { Case::PromoteDeadLearner };
            changes.push((case, MembershipChange::Promote(id), after));
        }
        for &id in &self.candidates {
            let mut after = self.clone();
            after.candidates.remove(&id);
            after.learners.insert(id);
            changes.push((Case::AddLearner, MembershipChange::AddLearner(member(id)), after));
        }
        changes
    }
}

static MEMBERS: LazyLock<BTreeMap<FullNodeId, Member>> = LazyLock::new(|| {
    (1..=6).map(|n| crate::tests::member(&format!("n{n}"))).map(|member| (member.id(), member)).collect()
});

fn member(id: FullNodeId) -> Member {
    MEMBERS[&id].clone()
}

#[derive(Default)]
struct Explored {
    /// The key is the pair (number of voters, number of voters that are down).
    table: BTreeMap<(usize, usize), BTreeMap<Case, &'static str>>,
    decisions: usize,
    /// Clusters that lost their majority after an allowed change.
    lost: Vec<Cluster>,
}

fn explore(founders: usize, check: Check) -> Explored {
    let mut explored = Explored::default();
    let all: Vec<FullNodeId> = (1..=founders + 1).map(|n| FullNodeId::of_name(&format!("n{n}"))).collect();
    let (voters, candidates) = all.split_at(founders);
    let start = Cluster {
        voters: voters.iter().copied().collect(),
        learners: Nodes::new(),
        candidates: candidates.iter().copied().collect(),
    };
    for up in 0..1_usize << all.len() {
        let live = all.iter().enumerate().filter(|(at, _)| up >> at & 1 == 1).map(|(_, id)| *id).collect();
        explored.follow(start.clone(), &live, check);
    }
    explored
}

impl Explored {
    /// Makes all allowed changes, in every order.
    fn follow(&mut self, start: Cluster, live: &Nodes, check: Check) {
        let mut reached = BTreeSet::from([start.clone()]);
        let mut open = vec![start];
        while let Some(cluster) = open.pop() {
            let row = (cluster.voters.len(), cluster.voters.difference(live).count());
            for (case, change, after) in cluster.changes(live) {
                let checked = check(&change, &cluster.membership(), live);
                let decision = match checked {
                    Ok(()) => "allowed",
                    Err(MembershipChangeError::Group(GroupError::NoQuorum)) => "no majority",
                    Err(_) => "refused",
                };
                self.decisions += 1;
                let known = self.table.entry(row).or_default().insert(case, decision);
                assert_eq!(known.unwrap_or(decision), decision, "{change:?} of {cluster:?}, {live:?} live");
                if checked.is_err() || !reached.insert(after.clone()) {
                    continue;
                }
                if after.can_decide(live) { open.push(after) } else { self.lost.push(after) }
            }
        }
    }
}

#[test]
fn no_order_of_allowed_changes_leaves_a_cluster_without_a_majority() {
    let mut text = String::from(
        "The membership changes that the leader allows, by the number of voters and how many of them are down.\n\
         Every order of changes is tried with every set of members down.\n\n\
         allowed      a majority of the voters answers before and after the change\n\
         refused      no majority would answer afterwards, no voter would be left, or the learner does not answer\n\
         no majority  no change is possible until another voter is started\n\
         -            no order of allowed changes leads there\n",
    );
    for founders in [3, 5] {
        let explored = explore(founders, check);
        assert!(explored.lost.is_empty(), "{:?}", explored.lost);
        let decisions = explored.decisions;
        write!(text, "\nFrom {founders} voters and a new member: {decisions} decisions\n\nvoters  down")
            .unwrap();
        CASES.iter().for_each(|(_, title)| write!(text, "  {title}").unwrap());
        for ((voters, down), decided) in &explored.table {
            write!(text, "\n{voters:6}  {down:4}").unwrap();
            for (case, title) in CASES {
                let decision = decided.get(&case).copied().unwrap_or("-");
                write!(text, "  {decision:width$}", width = title.len()).unwrap();
            }
            // As long as there is a majority, a voter that is down can be removed.
            let removal = decided.get(&Case::RemoveDeadVoter);
            assert!(removal.is_none_or(|decision| *decision != "refused"), "{voters} voters, {down} down");
        }
        text.push('\n');
    }
    let text: String = text.lines().map(|line| line.trim_end().to_owned() + "\n").collect();
    compare(&text);
}

#[test]
fn without_the_check_clusters_lose_their_quorum() {
    for founders in [3, 5] {
        assert!(!explore(founders, |_, _, _| Ok(())).lost.is_empty(), "{founders} founders");
    }
}

#[allow(clippy::disallowed_methods, reason = "a test writes its golden file")]
fn compare(text: &str) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/group/membership/reconfiguration/allowed.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), text, "UPDATE_GOLDEN=1 updates the file");
}

#[test]
fn an_error_names_the_members_that_are_down() {
    let ids: Vec<_> = (1..=6).map(|n| FullNodeId::of_name(&format!("n{n}"))).collect();
    let voters = |count: usize| Cluster {
        voters: ids[..count].iter().copied().collect(),
        learners: Nodes::from([ids[5]]),
        candidates: Nodes::new(),
    };
    let error_of = |count: usize, live: &[usize], change| {
        let live = live.iter().map(|at| ids[*at]).collect();
        check(&change, &voters(count).membership(), &live).unwrap_err().to_string()
    };
    assert_eq!(
        error_of(3, &[0, 1], MembershipChange::Remove(ids[1])),
        "without n2, only 1 of 2 voters would be current, but 2 are needed: start or repair n3, or remove n3 first"
    );
    assert!(
        error_of(5, &[0, 1, 2], MembershipChange::Remove(ids[0]))
            .ends_with("start or repair n4 or n5, or remove n4 or n5 first")
    );
    assert!(error_of(3, &[0, 1, 2], MembershipChange::Promote(ids[5])).starts_with("n6 does not answer"));
    assert_eq!(error_of(1, &[0], MembershipChange::Remove(ids[0])), "n1 is the last voter");
}
