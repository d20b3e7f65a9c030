//! Why a call to a KMS has failed, and what the operator can do.

pub(super) type KmsResult<T> = Result<T, KmsError>;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{problem} ({detail}); {}", problem.remedy())]
pub struct KmsError {
    pub problem: KmsProblem,
    /// Usually the message of the service, without secrets.
    pub detail: String,
}

impl KmsError {
    /// The error text without the remedy. Use it if an optional call fails, because that needs no remedy.
    pub(super) fn cause(self) -> String {
        format!("{}: {}", self.problem, self.detail)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum KmsProblem {
    #[display("invalid settings")]
    Settings,
    #[display("no credentials")]
    NoCredentials,
    #[display("the credentials are invalid or expired")]
    CredentialsRejected,
    #[display("the clock of this machine is wrong")]
    ClockSkew,
    #[display("the endpoint is in another region than the key")]
    WrongRegion,
    #[display("the credentials belong to another account than the key")]
    WrongAccount,
    #[display("permission denied")]
    PermissionDenied,
    #[display("the key does not exist")]
    KeyNotFound,
    #[display("the key is disabled")]
    KeyDisabled,
    #[display("the key is deleted or scheduled for deletion")]
    KeyDeleted,
    #[display("the key has the wrong type")]
    WrongKeyType,
    /// The ciphertext is damaged, or belongs to another key or context.
    #[display("the key cannot decrypt the ciphertext")]
    ForeignCiphertext,
    #[display("the KMS throttles calls")]
    Throttled,
    #[display("the KMS is unreachable")]
    Unreachable,
    #[display("the response of the KMS is invalid")]
    BadResponse,
    #[display("the KMS rejected the call")]
    Rejected,
    #[display("this program was built without PKCS#11")]
    NotBuilt,
    #[display("the PKCS#11 module cannot be loaded")]
    NoModule,
    #[display("the token is not present")]
    NoToken,
    #[display("the PIN is wrong")]
    WrongPin,
    #[display("the PIN is locked or almost locked")]
    PinLocked,
    #[display("the URI is ambiguous")]
    Ambiguous,
}

impl KmsProblem {
    pub(super) fn because(self, detail: impl Into<String>) -> KmsError {
        KmsError { problem: self, detail: detail.into() }
    }

    pub fn is_transient(self) -> bool {
        matches!(self, Self::Throttled | Self::Unreachable | Self::BadResponse)
    }

    pub fn remedy(self) -> &'static str {
        match self {
            Self::Settings => "correct the environment of this process, or the kms-env-file of a node",
            Self::NoCredentials => "provide credentials to the user that runs this process",
            Self::CredentialsRejected => "renew the credentials",
            Self::ClockSkew => "synchronize the clock",
            Self::WrongRegion => "correct the region in the URI, or the endpoint",
            Self::WrongAccount => {
                "correct the URI or the credentials, or give their account access to the key"
            }
            Self::PermissionDenied => "grant the permissions that `elastickv-admin kms policy URI` prints",
            Self::KeyNotFound => "check each part of the URI, such as the region, the account and the name",
            Self::KeyDisabled => "enable the key",
            Self::KeyDeleted => "cancel the deletion now, and enable the key: without it, the data is lost",
            Self::WrongKeyType => "use a symmetric encryption key (Azure: an RSA key)",
            Self::ForeignCiphertext => "use the KEK that has wrapped the key",
            Self::Throttled => "try again later, or raise the request quota",
            Self::Unreachable | Self::BadResponse => "check the endpoint, the network, the proxy and the CA",
            Self::Rejected => "check the audit log of the KMS",
            Self::NotBuilt => "build it with `--features pkcs11`",
            Self::NoModule => "check `module-path`, and the configuration of the module",
            Self::NoToken => {
                "check the token in the URI, and that this user can access the HSM; if the token was added later, restart the node"
            }
            Self::WrongPin => "write the user PIN to the file that `pin-source` names",
            Self::PinLocked => {
                "use the tools of the HSM to unlock the PIN, or to log in once with the correct PIN"
            }
            Self::Ambiguous => "add `serial` to select one token, or `id` to select one key",
        }
    }
}
