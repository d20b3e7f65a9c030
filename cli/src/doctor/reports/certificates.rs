//! Findings about certificates that expire: those of the nodes, their client ports, their CAs and the clients.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_proto::v1;

use super::{Finding, Severity};
use crate::client::{NodeDescription, Survey, SurveyedMember};
use crate::error::Code;
use crate::output::amounts::duration_text;

/// The alerts use the same periods.
const WARNING_PERIOD: Duration = Duration::from_hours(30 * 24);
/// A new CA must also reach all clients, which takes longer.
const AUTHORITY_WARNING_PERIOD: Duration = Duration::from_hours(90 * 24);

/// `own_ms` is the expiry of the caller's certificate. `renewal` is the command that renews it and those of the nodes.
pub fn of_certificates(survey: &Survey, own_ms: Option<u64>, renewal: &str, now_ms: u64) -> Vec<Finding> {
    let nodes = || survey.members.iter().filter_map(SurveyedMember::facts);
    let mut found = Vec::new();
    for node in nodes() {
        found.extend(of_node(node, now_ms).map(|finding| finding.with_try(renewal)));
        found.extend(of_client_ports(node, now_ms));
    }
    let own = own_ms.and_then(|at| expiring("operator", "your own certificate", at, WARNING_PERIOD, now_ms));
    found.extend(own.map(|finding| {
        finding.with_means("once it has expired, the nodes reject your commands").with_try(renewal)
    }));
    let authority_ms =
        nodes().filter_map(|node| node.evidence.certificate_expiries.as_ref()?.authority_ms).min();
    found.extend(authority_ms.and_then(|at| of_authority(at, now_ms)));
    found
}

/// A client may have shown its renewed certificate to only one node, so the latest end counts. An end in the past is only a
/// note, because the client may be gone.
pub fn of_clients(answers: &[&v1::ListExpiriesResponse], now_ms: u64) -> Vec<Finding> {
    let mut ends = BTreeMap::new();
    for client in answers.iter().flat_map(|answer| &answer.certificates) {
        let end = ends.entry(&client.name).or_default();
        *end = client.expires_ms.max(*end);
    }
    let of_client = |(name, at_ms): (&String, u64)| {
        let finding =
            expiring(name, &format!("the certificate of the client {name}"), at_ms, WARNING_PERIOD, now_ms)?;
        let finding = finding
            .with_means("once it has expired, the nodes reject this client")
            .with_try("renew it, and give it to the client; this finding ends when the client has used it");
        Some(if at_ms <= now_ms { finding.with_severity(Severity::Note) } else { finding })
    };
    ends.into_iter().filter_map(of_client).collect()
}

fn of_node(node: &NodeDescription, now_ms: u64) -> Option<Finding> {
    let at = node.evidence.certificate_expiries.as_ref()?.node_ms;
    expiring(&node.name, &format!("{}'s certificate", node.name), at, WARNING_PERIOD, now_ms)
}

fn of_client_ports(node: &NodeDescription, now_ms: u64) -> Option<Finding> {
    let at = node.evidence.certificate_expiries.as_ref()?.client_ports_ms?;
    let what = format!("the certificate of {}'s client ports", node.name);
    let finding = expiring(&node.name, &what, at, WARNING_PERIOD, now_ms)?;
    Some(
        finding
            .with_means("once it has expired, the clients of Redis, DynamoDB, SQS and S3 cannot connect")
            .with_try(
                "get a new one from its CA, and replace the file in client-tls-cert; no restart is needed",
            ),
    )
}

fn of_authority(at: u64, now_ms: u64) -> Option<Finding> {
    let finding = expiring("CA", "the certificate of a CA", at, AUTHORITY_WARNING_PERIOD, now_ms)?;
    Some(
        finding
            .with_means("once it has expired, clients can reject all certificates that it has signed")
            .with_try("add a new CA to tls-ca on all nodes and clients, replace all certificates, then remove the old CA"),
    )
}

fn expiring(subject: &str, what: &str, at_ms: u64, period: Duration, now_ms: u64) -> Option<Finding> {
    let left = Duration::from_millis(at_ms.saturating_sub(now_ms));
    if left.is_zero() {
        let finding = Finding::new(Code::CertificateEnds, subject, format!("{what} has expired"));
        return Some(finding.with_severity(Severity::Fault));
    }
    let text = format!("{what} expires in {}", duration_text(left));
    (left <= period).then(|| Finding::new(Code::CertificateEnds, subject, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::tests::{reply, three_voters};

    const NOW: u64 = 1_800_000_000_000;

    /// The days that are left for the node, its client ports, the caller and the CA.
    fn found(days: [u64; 4]) -> Vec<Finding> {
        let [node_ms, ports_ms, own_ms, authority_ms] = days.map(|days| NOW + days * 86_400_000);
        let [n1, ..] = three_voters();
        let mut survey = Survey::of(vec![reply("10.0.0.11:50051", n1)]);
        let node = survey.members[0].reply.as_mut().unwrap().answer.as_mut().unwrap();
        node.evidence.certificate_expiries = Some(v1::CertificateExpiries {
            node_ms,
            client_ports_ms: Some(ports_ms),
            authority_ms: Some(authority_ms),
        });
        of_certificates(&survey, Some(own_ms), "certs renew", NOW)
    }

    #[test]
    fn each_kind_of_certificate_has_its_finding_and_its_advice() {
        assert_eq!(found([31, 31, 31, 91]), []);
        for (days, text, advice, severity) in [
            ([30, 31, 31, 91], "n1's certificate expires", "certs renew", Severity::Warning),
            ([0, 31, 31, 91], "n1's certificate has expired", "certs renew", Severity::Fault),
            ([31, 2, 31, 91], "client ports", "client-tls-cert", Severity::Warning),
            ([31, 31, 2, 91], "your own", "certs renew", Severity::Warning),
            ([31, 31, 31, 90], "a CA", "tls-ca", Severity::Warning),
        ] {
            let findings = found(days);
            let [finding] = &findings[..] else { panic!("{findings:?}") };
            assert!(finding.message.contains(text) && finding.r#try.contains(advice), "{finding:?}");
            assert_eq!(finding.severity, severity);
        }
    }
}
