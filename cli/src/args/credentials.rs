//! Options for the credentials of the user, and for the verification of server certificates.

use std::path::PathBuf;

use clap::{Args, ValueHint};

/// Secrets are read only from files and commands, because other users can see the command line and the environment.
#[derive(Args, Debug, Clone, Default)]
pub struct CredentialArgs {
    /// Certificates of the CAs that you trust (PEM); enables TLS
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = "Connection")]
    pub tls_ca: Option<PathBuf>,

    /// Your certificate (PEM); requires --tls-key
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = "Connection")]
    pub tls_cert: Option<PathBuf>,

    /// Private key of your certificate; the file must be readable only by you
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = "Connection")]
    pub tls_key: Option<PathBuf>,

    /// Host name to expect in server certificates (default: the host of the endpoint)
    #[arg(long, global = true, value_name = "NAME", value_hint = ValueHint::Hostname, help_heading = "Connection")]
    pub tls_server_name: Option<String>,

    /// File with your token; it must be readable only by you
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = "Connection")]
    pub token_file: Option<PathBuf>,

    /// Shell command that prints your token, such as that of an OpenID Connect login
    #[arg(long, global = true, value_name = "COMMAND", value_hint = ValueHint::CommandString, help_heading = "Connection")]
    pub token_command: Option<String>,
}

impl CredentialArgs {
    /// Returns the credential options that the user typed, so that error hints can repeat these options.
    pub fn pasteable(&self) -> String {
        let files = [
            ("--tls-ca", &self.tls_ca),
            ("--tls-cert", &self.tls_cert),
            ("--tls-key", &self.tls_key),
            ("--token-file", &self.token_file),
        ];
        let given =
            files.iter().filter_map(|(flag, file)| Some((*flag, file.as_ref()?.display().to_string())));
        let name = self.tls_server_name.iter().map(|name| ("--tls-server-name", name.clone()));
        let command = self.token_command.iter().map(|line| ("--token-command", line.clone()));
        given.chain(name).chain(command).map(|(flag, value)| format!(" {flag} {}", quoted(&value))).collect()
    }
}

/// Quotes a word for the shell if necessary.
pub fn quoted(word: &str) -> String {
    let plain = |character: char| character.is_ascii_alphanumeric() || "/._-+:@%,".contains(character);
    match !word.is_empty() && word.chars().all(plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_file_names() {
        let args = CredentialArgs {
            tls_ca: Some("/etc/my ca.crt".into()),
            token_file: Some("t".into()),
            ..CredentialArgs::default()
        };
        assert_eq!(args.pasteable(), " --tls-ca '/etc/my ca.crt' --token-file t");
        assert_eq!(quoted("it's"), r"'it'\''s'");
    }
}
