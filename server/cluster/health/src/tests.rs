use elastickv_proto::v1::Role;

use super::*;

const DEAD_AFTER_MS: u64 = 1000;

/// One node for each letter, which is its zone. n0 leads, and the first `voters` nodes vote.
fn cluster(zones: &str, voters: usize) -> Vec<DescribeResponse> {
    let member =
        |number| v1::Member { name: format!("n{number}"), voter: number < voters, ..Default::default() };
    let node = |(number, zone): (usize, char)| DescribeResponse {
        node_name: format!("n{number}"),
        zone: zone.to_string(),
        ready: true,
        uptime_ms: u64::MAX,
        groups: vec![v1::Group {
            group_id: CONTROL,
            role: if number == 0 { Role::Leader } else { Role::Follower }.into(),
            leader: "n0".to_owned(),
            has_quorum: true,
            availability: if number == 0 { v1::Availability::Available as i32 } else { 0 },
            members: (0..zones.len()).map(member).collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    zones.chars().enumerate().map(node).collect()
}

fn judge(nodes: &[DescribeResponse]) -> Health {
    Health::judge(&Vec::from_iter(nodes))
}

fn change(nodes: &[DescribeResponse], has_removed_members: bool) -> String {
    let change = next_voter_change(&Vec::from_iter(nodes), has_removed_members, DEAD_AFTER_MS);
    change.map_or_default(|change| format!("+{} -{}", change.promote, change.demote.unwrap_or_default()))
}

#[test]
fn a_voter_that_could_not_commit_at_once_is_no_spare() {
    assert!(judge(&cluster("abc", 3)).is_healthy());
    assert_eq!(judge(&cluster("abc", 3)).tolerated_failures(), Some(1));
    let faults: [fn(&mut Vec<DescribeResponse>); 8] = [
        |nodes| nodes.truncate(2),
        |nodes| nodes[0].groups[0].members[2].lag = Some(v1::Lag::default()),
        |nodes| nodes[2].groups[0].lag = Some(v1::Lag::default()),
        |nodes| nodes[2].groups.clear(),
        |nodes| nodes[2].slow_sync_ms = Some(8000),
        |nodes| nodes[2].disk = Some(v1::Disk { full: true, ..Default::default() }),
        |nodes| nodes[2].unreachable_members = vec!["n1".to_owned()],
        |nodes| nodes[2].draining = true,
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut nodes = cluster("abc", 3);
        fault(&mut nodes);
        let health = judge(&nodes);
        assert_eq!((health.tolerated_failures(), health.is_healthy()), (Some(0), false), "{number}");
        assert!(
            health.group_that_needs("n1").is_some() && health.group_that_needs("n2").is_none(),
            "{number}"
        );
    }
}

#[test]
fn a_group_without_any_answer_is_not_healthy() {
    let mut nodes = cluster("abc", 3);
    nodes.iter_mut().for_each(|node| node.used_groups = vec![2]);
    assert_eq!(judge(&nodes).tolerated_failures(), None);
    assert!(!judge(&nodes).is_healthy() && !judge(&[]).is_healthy());
}

#[test]
fn voters_are_completed_spread_and_replaced() {
    assert_eq!(change(&cluster("abac", 2), true), "+n3 -");
    assert_eq!(change(&cluster("abac", 2), false), "");
    assert_eq!(change(&cluster("aabc", 3), false), "+n3 -n1");
    assert_eq!(change(&cluster("aabb", 3), true), "");
    assert_eq!(judge(&cluster("aabb", 3)).critical_zone.as_deref(), Some("a"));
    assert_eq!(judge(&cluster("abca", 3)).critical_zone, None);

    let mut nodes = cluster("abca", 3);
    nodes.remove(2);
    assert_eq!(change(&nodes, false), "");
    nodes[0].groups[0].members[2].last_contact_ms = Some(DEAD_AFTER_MS);
    assert_eq!(change(&nodes, false), "+n3 -n2");
    nodes[2].ready = false;
    assert_eq!(change(&nodes, false), "");
}

#[test]
fn a_cut_link_between_two_restarted_nodes_counts_if_the_younger_one_reports_it() {
    let mut nodes = cluster("abc", 3);
    (nodes[1].uptime_ms, nodes[2].uptime_ms) = (8000, 7000);
    nodes[1].unreachable_members = vec!["n2".to_owned()];
    assert!(judge(&nodes).is_healthy());
    nodes[2].unreachable_members = vec!["n1".to_owned()];
    assert_eq!(judge(&nodes).tolerated_failures(), Some(0));
}

#[test]
fn both_ends_of_a_cut_link_are_named_whichever_seems_younger() {
    let mut nodes = cluster("abc", 3);
    nodes[1].unreachable_members = vec!["n2".to_owned()];
    nodes[2].unreachable_members = vec!["n1".to_owned()];
    for uptime_ms in [6999, 7000, 7001] {
        (nodes[1].uptime_ms, nodes[2].uptime_ms) = (7000, uptime_ms);
        assert_eq!(judge(&nodes).problems.len(), 2);
    }
}

/// Like [`cluster`], with a data group that has the same replicas as the control group.
fn with_data_group(is_control_group_empty: bool) -> Vec<DescribeResponse> {
    let mut nodes = cluster("abc", 3);
    for node in &mut nodes {
        node.groups.push(v1::Group { group_id: 2, ..node.groups[0].clone() });
        node.used_groups = vec![2];
        node.control_group_is_empty = is_control_group_empty;
    }
    nodes
}

#[test]
fn the_verdict_combines_the_groups_that_have_keys() {
    use Service::{Fails, Partial, Slow, Unknown, Works};
    use v1::Availability::{Available, Full, ReadOnly, Unavailable, Unspecified};
    for (is_control_group_empty, control, data, reads, writes) in [
        (false, Available, Available, Works, Works),
        (false, Available, v1::Availability::Slow, Works, Slow),
        (false, Full, Full, Works, Fails),
        (false, ReadOnly, ReadOnly, Partial, Fails),
        (false, Available, Unavailable, Partial, Partial),
        (false, Unavailable, Unspecified, Unknown, Unknown),
        (true, Available, Unavailable, Fails, Fails),
        (true, Unavailable, Available, Partial, Partial),
        (true, Full, Available, Works, Works),
    ] {
        let mut nodes = with_data_group(is_control_group_empty);
        nodes[0].groups[0].set_availability(control);
        nodes[0].groups[1].set_availability(data);
        let health = judge(&nodes);
        assert_eq!(
            (health.reads(), health.writes()),
            (reads, writes),
            "{} {}",
            control.as_str_name(),
            data.as_str_name()
        );
    }
}

#[test]
fn a_leader_that_cannot_commit_tolerates_no_failure() {
    let mut nodes = cluster("abc", 3);
    nodes[0].groups[0].set_availability(v1::Availability::ReadOnly);
    let health = judge(&nodes);
    assert_eq!((health.tolerated_failures(), health.is_healthy()), (Some(0), false));
    assert!(health.state_of(CONTROL, None) == v1::GroupHealth::Unavailable);
}

#[test]
fn timeouts_make_a_group_unknown_and_not_unavailable() {
    let mut nodes = cluster("abc", 3).split_off(2);
    assert_eq!(judge(&nodes).reads(), Service::Unknown, "n2 still hears from its leader");
    nodes[0].groups[0].has_quorum = false;
    assert_eq!(judge(&nodes).reads(), Service::Fails);
    let timed_out = BTreeSet::from(["n0", "n1"].map(String::from));
    assert_eq!(Health::judge_with_timeouts(&[&nodes[0]], &timed_out).reads(), Service::Unknown);
}

#[test]
fn a_slow_voter_cannot_replace_a_running_one_but_one_that_is_down() {
    let mut nodes = cluster("abc", 3);
    nodes[1].slow_sync_ms = Some(8000);
    assert_eq!(judge(&nodes).control().unfit_to_replace("n2"), ["n1"]);
    nodes.truncate(2);
    assert!(judge(&nodes).control().unfit_to_replace("n2").is_empty());
}

#[test]
fn blocked_keys_and_lost_rows_limit_the_verdict_of_a_working_group() {
    let faults: [fn(&mut v1::Group); 3] = [
        |leader| leader.blocked_by_restore = true,
        |leader| leader.blocked_by_recovery = true,
        |leader| leader.damage = Some(v1::Damage { lost_rows: 1, ..Default::default() }),
    ];
    let verdicts = faults.map(|fault| {
        let mut nodes = with_data_group(false);
        fault(&mut nodes[0].groups[1]);
        let health = judge(&nodes);
        (health.reads(), health.writes(), health.is_healthy())
    });
    assert_eq!(verdicts, [(Service::Partial, Service::Partial, false); 3]);
}

#[test]
fn a_follower_that_has_not_applied_the_end_of_a_restore_blocks_no_keys() {
    let mut nodes = cluster("abc", 3);
    nodes[1].groups[0].blocked_by_restore = true;
    assert!(judge(&nodes).is_healthy());
}
