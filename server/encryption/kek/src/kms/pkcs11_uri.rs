//! The `pkcs11:` URI of a key in an HSM (RFC 7512).

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

const PATH_ATTRIBUTES: [&str; 7] = ["token", "serial", "manufacturer", "model", "object", "id", "type"];
const QUERY_ATTRIBUTES: [&str; 2] = ["module-path", "pin-source"];
/// A shell expression that generates a random key id. `policy` puts it into the command that creates a key.
const RANDOM_ID: &str = "\"$(od -An -N8 -tx1 /dev/urandom | tr -d ' ')\"";

/// The decoded attributes. Only `id` can be binary.
#[derive(Clone, Default)]
pub(super) struct Pkcs11Uri(BTreeMap<&'static str, Vec<u8>>);

impl Pkcs11Uri {
    /// `text` is the part after the colon. Unknown attributes are refused, because a typo could select another key.
    pub fn parse(text: &str) -> Option<Self> {
        let (path, query) = text.split_once('?')?;
        let mut uri = Self::default();
        for (part, separator, names) in [(path, ';', &PATH_ATTRIBUTES[..]), (query, '&', &QUERY_ATTRIBUTES)] {
            for attribute in part.split(separator) {
                let (name, value) = attribute.split_once('=')?;
                let name = *names.iter().find(|known| **known == name)?;
                let value: Vec<u8> = percent_decode_str(value).collect();
                let is_text = str::from_utf8(&value).is_ok_and(|text| !text.contains(char::is_control));
                if value.is_empty() || !(is_text || name == "id") || uri.0.insert(name, value).is_some() {
                    return None;
                }
            }
        }
        let is_valid = text.bytes().all(|byte| byte.is_ascii_graphic())
            // The URI must name the token. Otherwise the PIN could be sent to the wrong token and lock that token.
            && uri.text("token").or(uri.text("serial")).is_some()
            && uri.bytes("object").or(uri.bytes("id")).is_some()
            && uri.text("type").is_none_or(|class| class == "secret-key")
            && uri.module().starts_with('/')
            && uri.pin_file().starts_with('/');
        is_valid.then_some(uri)
    }

    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.0.get(name).map(Vec::as_slice)
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.bytes(name)?).ok()
    }

    pub fn module(&self) -> &str {
        self.text("module-path").unwrap_or_default()
    }

    pub fn pin_file(&self) -> &str {
        let source = self.text("pin-source").unwrap_or_default();
        source.strip_prefix("file://").or(source.strip_prefix("file:")).unwrap_or(source)
    }

    /// Returns instructions for the operator: the attributes that the key needs, and a command to create the key.
    pub fn policy(&self) -> String {
        let option = |(option, name)| {
            self.text(name).map(|value| format!(" --{option} '{}'", value.replace('\'', r"'\''")))
        };
        let options = [("module", "module-path"), ("token-label", "token"), ("label", "object")];
        let options: String = options.into_iter().filter_map(option).collect();
        let slot = if self.text("token").is_some() {
            ""
        } else {
            " --slot \"${SLOT:?set it to the slot of the token}\""
        };
        let id = self.bytes("id").map_or(RANDOM_ID.to_owned(), hex::encode);
        format!(
            "# A node needs the user PIN, and an AES key with CKA_ENCRYPT and CKA_DECRYPT that allows CKM_AES_GCM.\n\
             # Set CKA_PRIVATE and CKA_SENSITIVE. This command creates such a key:\n\
             pkcs11-tool{options}{slot} --id {id} \\\n  \
             --login --keygen --key-type AES:32 --usage-decrypt --private --sensitive\n"
        )
    }
}
