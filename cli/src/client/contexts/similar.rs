//! Suggestions for mistyped names.

/// Returns "; did you mean NAME?" with the most similar known name. Returns an empty string if no name is similar.
pub fn did_you_mean<'a>(typed: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let typed = typed.to_lowercase();
    let distance = |name: &str| strsim::damerau_levenshtein(&typed, &name.to_lowercase());
    let names = known.into_iter().map(|name| (distance(name), name));
    let closest = names.filter(|(distance, name)| *distance <= 1 + name.len().min(typed.len()) / 3).min();
    closest.map_or_default(|(_, name)| format!("; did you mean {name}?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_close_names() {
        let known = ["endpoints", "tls-ca", "tls-cert", "token-file"];
        for (typed, suggestion) in [
            ("endpoint", "; did you mean endpoints?"),
            ("tls_ca", "; did you mean tls-ca?"),
            ("Token-File", "; did you mean token-file?"),
            ("password", ""),
            ("x", ""),
        ] {
            assert_eq!(did_you_mean(typed, known), suggestion);
        }
    }
}
