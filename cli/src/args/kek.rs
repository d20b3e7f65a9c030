//! Options that specify the key encryption key (KEK), for commands that read a backup or a data directory.

use clap::{Args, ValueHint};

// Clap must not validate these values. A user may type a secret here by mistake, and clap's error would print it.
#[derive(Args, Debug, Clone, Default)]
pub struct KekArgs {
    /// Key encryption key (KEK): file:/path, env:NAME or a KMS URI
    #[arg(long, alias = "kekUri", value_name = "URI", value_hint = ValueHint::Other, group = "current_kek")]
    kek: Option<String>,

    /// The same as --kek file:PATH
    #[arg(long = "kekFile", value_name = "PATH", value_hint = ValueHint::FilePath, group = "current_kek")]
    #[arg(hide = true)]
    kek_file: Option<String>,

    /// Previous KEK, if some keys are still wrapped with it; requires --kek
    #[arg(long, value_name = "URI", value_hint = ValueHint::Other, requires = "current_kek")]
    pub kek_previous: Option<String>,
}

impl KekArgs {
    /// The location of the current KEK.
    pub fn uri(&self) -> Option<String> {
        self.kek.clone().or_else(|| self.kek_file.as_ref().map(|path| format!("file:{path}")))
    }
}
