//! Finds a member by the name or address on the command line.

use elastickv_types::PeerAddress;

use super::survey::member_names;
use super::{MembershipEntry, Session, Survey, SurveyedMember};
use crate::error::{CliError, Code};

impl Survey {
    /// Finds a member by its full name or its address. Prefixes are not accepted: n1 must not match n10.
    pub fn resolve(&self, typed: &str) -> Result<&SurveyedMember, CliError> {
        if let Some(member) = self.member(typed) {
            return Ok(member);
        }
        let at_address: Vec<&SurveyedMember> =
            self.members.iter().filter(|member| member.entry.address == typed).collect();
        match at_address.as_slice() {
            [member] => Ok(member),
            [] => {
                let (cluster, members) = (&self.cluster_name, member_names(&self.members));
                let text = format!("{typed:?} is not a member of {cluster}; its members are {members}");
                Err(CliError::new(Code::UnknownMember, text))
            }
            several => {
                let text = format!("{typed} is the address of {}", member_names(several.iter().copied()));
                Err(CliError::new(Code::AmbiguousMember, text))
            }
        }
    }
}

impl Session {
    pub fn address_of(&self, member: &SurveyedMember) -> Result<PeerAddress, CliError> {
        let MembershipEntry { name, address, .. } = &member.entry;
        let text = || format!("{name} advertises {address:?}, which is not an address");
        member.address().ok_or_else(|| CliError::new(Code::CannotConnect, text()))
    }

    /// Fails if the cluster's name differs from `--expect-cluster`.
    pub fn expect_cluster(&self, survey: &Survey, expected: Option<&str>) -> Result<(), CliError> {
        let Some(expected) = expected.filter(|name| *name != survey.cluster_name) else { return Ok(()) };
        let text = format!("this is cluster {:?}, not {expected:?}", survey.cluster_name);
        Err(CliError::new(Code::ClusterMismatch, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::GroupRole;
    use crate::client::survey::tests::{entry, facts, reply};

    #[test]
    fn finds_members_only_by_their_complete_name_or_a_unique_address() {
        let mut members = [entry("n10", true), entry("n2", true), entry("n3", true), entry("n4", true)];
        members[3].address = "10.0.0.13:50051".to_owned();
        let survey = Survey::of(vec![reply("a:1", facts("n2", GroupRole::Leader, &members))]);
        assert_eq!(survey.resolve("n2").unwrap().entry.name, "n2");
        assert_eq!(survey.resolve("10.0.0.12:50051").unwrap().entry.name, "n2");
        for (typed, code, listed) in [
            ("n1", Code::UnknownMember, "n2, n3, n4, n10"),
            ("10.0.0.13:50051", Code::AmbiguousMember, "n3, n4"),
        ] {
            let error = survey.resolve(typed).unwrap_err();
            assert_eq!((error.code(), error.exit().code()), (code, 2), "{typed}");
            assert!(error.message().contains(listed), "{}", error.message());
        }
    }
}
