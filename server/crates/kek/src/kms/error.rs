//! Why a call to a KMS has failed, and what the operator can do.

pub(super) type KmsResult<T> = Result<T, KmsError>;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{problem} ({detail}); {}", problem.remedy())]
pub struct KmsError {
    pub problem: KmsProblem,
    /// Usually the message of the service, without secrets.
    pub detail: String,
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
}

impl KmsProblem {
    pub(super) fn because(self, detail: impl Into<String>) -> KmsError {
        KmsError { problem: self, detail: detail.into() }
    }

    pub fn is_transient(self) -> bool {
        matches!(self, Self::Throttled | Self::Unreachable | Self::BadResponse)
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Settings => "correct the environment of this process",
            Self::NoCredentials => "provide credentials to the user that runs this process",
            Self::CredentialsRejected => "renew the credentials",
            Self::ClockSkew => "synchronize the clock",
            Self::PermissionDenied => "grant the permissions that `elastickv-admin kms policy URI` prints",
            Self::KeyNotFound => "check each part of the URI, and the account of the credentials",
            Self::KeyDisabled => "enable the key",
            Self::KeyDeleted => "cancel the deletion now, and enable the key: without it, the data is lost",
            Self::WrongKeyType => "use a symmetric encryption key (Azure: an RSA key)",
            Self::ForeignCiphertext => "use the KEK that has wrapped the key",
            Self::Throttled => "try again later, or raise the request quota",
            Self::Unreachable | Self::BadResponse => "check the endpoint, the network, the proxy and the CA",
            Self::Rejected => "check the audit log of the KMS",
        }
    }
}
