//! Cross-origin resource sharing (CORS): the rules that let web pages of other origins use a bucket.
//!
//! A browser shows a response to such a page only if its headers allow that. Before most writes, the browser asks with
//! a *preflight* request. The first rule that matches the origin, the method and all headers decides.

use crate::error::{Code, Result};
use crate::xml::{Element, malformed};

const MAX_RULES: usize = 100;
/// These limit the work for a preflight request, which has no signature.
const MAX_ELEMENTS: usize = 1000;
const MAX_REQUESTED_HEADERS: usize = 64;
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];

pub fn validate(document: &Element) -> Result<()> {
    if !(1..=MAX_RULES).contains(&document.allow_only(&["CORSRule"])?.children.len())
        || document.children.iter().map(|rule| rule.children.len()).sum::<usize>() > MAX_ELEMENTS
    {
        return Err(malformed());
    }
    for rule in &document.children {
        rule.allow_only(&[
            "ID",
            "AllowedOrigin",
            "AllowedMethod",
            "AllowedHeader",
            "ExposeHeader",
            "MaxAgeSeconds",
        ])?;
        rule.required("AllowedOrigin")?;
        rule.required("AllowedMethod")?;
        rule.value_of::<u32>("MaxAgeSeconds")?;
        for Element { name, text, .. } in &rule.children {
            let problem = match &**name {
                "AllowedMethod" if !METHODS.contains(&text.as_str()) => {
                    format!("Found unsupported HTTP method in CORS config. Unsupported method is {text}")
                }
                "ID" => continue,
                _ if text.matches('*').count() > 1 => {
                    format!("{name} \"{text}\" can not have more than one wildcard.")
                }
                _ if text.contains(char::is_control) => format!("{name} contains an invalid character."),
                _ => continue,
            };
            return Err(Code::InvalidRequest.with(problem));
        }
    }
    Ok(())
}

/// The headers of the response, if a rule allows the request. `headers` is the list of a preflight request.
pub fn cors_headers(
    document: &Element,
    origin: &str,
    method: &str,
    headers: &str,
) -> Option<Vec<(&'static str, String)>> {
    let headers = headers.to_ascii_lowercase();
    let headers = Vec::from_iter(headers.split(',').map(str::trim).filter(|name| !name.is_empty()));
    if headers.len() > MAX_REQUESTED_HEADERS {
        return None;
    }
    let rule = document.all("CORSRule").find(|rule| {
        let allowed = Vec::from_iter(rule.all("AllowedHeader").map(|entry| entry.text.to_ascii_lowercase()));
        let allows_header = |name| allowed.iter().any(|pattern| matches(pattern, name));
        rule.all("AllowedOrigin").any(|pattern| matches(&pattern.text, origin))
            && rule.all("AllowedMethod").any(|entry| entry.text == method)
            && headers.iter().copied().all(allows_header)
    })?;
    let list = |name| Vec::from_iter(rule.all(name).map(|entry| entry.text.as_str())).join(", ");
    let is_any_origin = rule.all("AllowedOrigin").any(|entry| entry.text == "*");
    let all = [
        ("access-control-allow-origin", if is_any_origin { "*" } else { origin }.to_owned()),
        ("access-control-allow-credentials", if is_any_origin { "" } else { "true" }.to_owned()),
        ("access-control-allow-methods", list("AllowedMethod")),
        ("access-control-allow-headers", headers.join(", ")),
        ("access-control-expose-headers", list("ExposeHeader")),
        ("access-control-max-age", list("MaxAgeSeconds")),
        ("vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method".to_owned()),
    ];
    Some(all.into_iter().filter(|(_, value)| !value.is_empty()).collect())
}

/// A pattern has at most one wildcard.
fn matches(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern == text,
    }
}
