//! The KEKs of the DEKs before and after `encryption rewrap-deks`.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::report::KekView;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RewrapView {
    /// The KEK that wraps all DEKs now.
    pub kek: KekView,
    /// The other KEKs that wrapped DEKs before; null if an earlier command has started the operation.
    pub replaced_keks: Option<Vec<KekView>>,
}

impl RewrapView {
    /// Returns `None` unless all DEKs have the same KEK afterwards.
    pub fn of(before: Option<&[v1::EncryptionKey]>, after: &[v1::EncryptionKey]) -> Option<Self> {
        let [kek] = <[KekView; 1]>::try_from(distinct_keks(after)).ok()?;
        let others = |keys| distinct_keks(keys).into_iter().filter(|old| !old.is_same(&kek)).collect();
        Some(Self { replaced_keks: before.map(others), kek })
    }

    fn keeps_kek(&self) -> bool {
        self.replaced_keks.as_ref().is_some_and(Vec::is_empty)
    }

    /// A KMS may have used a newer version of the same key, which its label does not show.
    pub fn is_without_effect(&self) -> bool {
        self.keeps_kek() && self.kek.is_local()
    }

    pub fn lines(&self) -> Vec<String> {
        let kek = &self.kek;
        let result = if self.is_without_effect() {
            format!("nothing changed: all DEKs were already wrapped with KEK {kek}")
        } else if self.keeps_kek() {
            format!("the KEK has not changed: all DEKs were wrapped again with KEK {kek}")
        } else {
            format!("all DEKs are wrapped with KEK {kek}")
        };
        let replaced = self.replaced_keks.iter().flatten().map(|old| {
            format!(
                "the nodes need the previous KEK {old} until `encryption status` says that it can be removed"
            )
        });
        let advice = "to replace the KEK, see `encryption replace-kek --help`";
        [result].into_iter().chain(replaced).chain(self.keeps_kek().then(|| advice.to_owned())).collect()
    }
}

fn distinct_keks(keys: &[v1::EncryptionKey]) -> Vec<KekView> {
    let mut keks: Vec<KekView> = Vec::new();
    for kek in keys.iter().filter_map(|key| key.kek.as_ref()).map(KekView::from) {
        if !keks.iter().any(|known| known.is_same(&kek)) {
            keks.push(kek);
        }
    }
    keks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(provider: &str, name: &str, version: &str) -> v1::EncryptionKey {
        let kek = v1::Kek { provider: provider.into(), key: name.into(), version: version.into() };
        v1::EncryptionKey { kek: Some(kek), ..Default::default() }
    }

    #[test]
    fn the_result_says_whether_the_kek_has_changed() {
        let (old, new, kms) = (key("file", "a", "1"), key("file", "a", "2"), key("aws-kms", "k", "1"));
        for (before, after, start) in [
            (&old, &new, "all DEKs are wrapped with KEK file:a 2"),
            (&old, &kms, "all DEKs are wrapped with KEK aws-kms:k 1"),
            (&old, &key("env", "b", "1"), "nothing changed"),
            (&kms, &kms, "the KEK has not changed"),
        ] {
            let view = RewrapView::of(Some(std::slice::from_ref(before)), std::slice::from_ref(after));
            let text = view.unwrap().lines().join("\n");
            assert!(text.starts_with(start), "{text}");
        }
        assert_eq!(RewrapView::of(None, &[old, new]), None);
    }
}
