//! Findings about tokens and access keys that end.

use elastickv_proto::v1;
use elastickv_proto::v1::list_expiries_response::Expiry;

use super::{Finding, Severity};
use crate::error::Code;
use crate::output::amounts::Millis;

/// The alert `ElastickvCredentialExpiresSoon` has the same period.
const WARNING_PERIOD_MS: u64 = 14 * 86_400_000;

pub fn of_expiries(answer: &v1::ListExpiriesResponse, now_ms: u64) -> Vec<Finding> {
    let own = answer.own.iter().map(|own| finding(own, &format!("your token ({})", own.name), now_ms));
    let others = answer.all.iter().map(|expiry| {
        let place = if expiry.in_access_file { " in the access file" } else { "" };
        finding(expiry, &format!("the token or access key of {}{place}", expiry.name), now_ms)
    });
    own.chain(others).flatten().collect()
}

/// An end in the past is only a note, because it may be intended.
fn finding(expiry: &Expiry, credential: &str, now_ms: u64) -> Option<Finding> {
    let name = &expiry.name;
    let (text, severity) = match expiry.expires_ms.saturating_sub(now_ms) {
        0 => (format!("{credential} has expired"), Severity::Note),
        left @ 1..=WARNING_PERIOD_MS => {
            (format!("{credential} expires in {}", Millis(left)), Severity::Warning)
        }
        _ => return None,
    };
    let finding = Finding::new(Code::CredentialEnds, name, text).with_severity(severity);
    let advice = if expiry.in_access_file {
        format!("give {name} a new secret and a new `expires` in the access file of each node")
    } else {
        finding.r#try.replace("NAME", name)
    };
    Some(finding.with_try(advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_near_and_past_ends_are_reported() {
        let ending = |expires_ms| Expiry { name: "shop".into(), in_access_file: false, expires_ms };
        let all = [100, 101, 100 + WARNING_PERIOD_MS, 101 + WARNING_PERIOD_MS].map(ending).to_vec();
        let found = of_expiries(&v1::ListExpiriesResponse { all, ..Default::default() }, 100);
        let severities = Vec::from_iter(found.iter().map(|finding| finding.severity));
        assert_eq!(severities, [Severity::Note, Severity::Warning, Severity::Warning]);
    }
}
