//! Reports of the `user` commands.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{counted, non_empty, utc};
use crate::output::{Cell, Grid, Table, Tone};
use crate::report::Report;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct UserView {
    pub name: String,
    pub roles: Vec<String>,
    pub grants: Vec<String>,
    /// Whether a client certificate with the name of the user identifies the user.
    pub certificate: bool,
    pub access_key_id: Option<String>,
    /// The limit on each node. Null if there is none.
    pub max_connections: Option<u32>,
    /// The limit on each node. Null if there is none.
    pub max_requests_per_second: Option<u32>,
    pub created_at: String,
    pub secrets_created_at: String,
    /// The end of the token and of the access key. Null if they have none.
    pub secrets_expire_at: Option<String>,
    /// Null unless the secrets from before the last rotation are still valid.
    pub old_secrets_valid_until: Option<String>,
    /// A script of the user could not be stopped. A new grant for scripts ends the suspension.
    pub scripts_suspended: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct UsersReport {
    pub cluster_name: String,
    /// In the order of their names.
    pub users: Vec<UserView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct UserReport {
    pub cluster_name: String,
    pub user: UserView,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UserStep {
    Add,
    Remove,
    Grant,
    Revoke,
    Rotate,
    Limit,
}

#[derive(Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[expect(missing_debug_implementations, reason = "it contains secrets")]
pub struct UserChangeReport {
    pub cluster_name: String,
    pub name: String,
    pub step: UserStep,
    /// True if the user was already in the requested state.
    pub unchanged: bool,
    /// Null after a removal.
    pub user: Option<UserView>,
    /// A new token. It is never shown again.
    pub token: Option<String>,
    /// The secret of a new access key. It is never shown again.
    pub secret_access_key: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct AccessReport {
    pub name: String,
    pub action: String,
    pub resource: String,
    pub allowed: bool,
    /// The grant that allows the action.
    pub allowed_by: Option<String>,
    /// All grants of the user.
    pub grants: Vec<String>,
}

impl From<v1::User> for UserView {
    fn from(user: v1::User) -> Self {
        let limit = |limit| Some(limit).filter(|limit| *limit > 0);
        Self {
            name: user.name,
            roles: user.roles,
            grants: user.grants,
            certificate: user.certificate,
            access_key_id: non_empty(&user.access_key_id),
            max_connections: limit(user.max_connections),
            max_requests_per_second: limit(user.max_requests_per_second),
            created_at: utc(user.created_ms),
            scripts_suspended: user.scripts_suspended,
            secrets_created_at: utc(user.secrets_created_ms),
            secrets_expire_at: (user.secrets_expire_ms > 0).then(|| utc(user.secrets_expire_ms)),
            old_secrets_valid_until: (user.old_secrets_until_ms > 0).then(|| utc(user.old_secrets_until_ms)),
        }
    }
}

pub(super) fn field(title: &str, value: impl std::fmt::Display) -> String {
    format!("{title:<18} {value}")
}

/// One line for each value. Only the first line has the title.
pub(super) fn fields<'a>(title: &str, values: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let titles = std::iter::once(title).chain(std::iter::repeat(""));
    let lines: Vec<_> = titles.zip(values).map(|(title, value)| field(title, value)).collect();
    if lines.is_empty() { vec![field(title, "none")] } else { lines }
}

impl UserView {
    fn privileges(&self) -> impl Iterator<Item = &String> {
        self.roles.iter().chain(&self.grants)
    }

    pub fn credentials(&self) -> String {
        let kinds = [
            (true, "token"),
            (self.access_key_id.is_some(), "access key"),
            (self.certificate, "certificate"),
        ];
        kinds.into_iter().filter_map(|(has, kind)| has.then_some(kind)).collect::<Vec<_>>().join(", ")
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = fields("Privileges", self.privileges());
        lines.extend(
            self.scripts_suspended
                .then(|| field("Scripts", "suspended; grant write=scripts again to allow them")),
        );
        lines.extend(
            self.max_connections.map(|limit| field("Connections", format!("at most {limit} per node"))),
        );
        lines.extend(
            self.max_requests_per_second
                .map(|limit| field("Requests", format!("at most {limit} per second and node"))),
        );
        lines.extend(
            self.secrets_expire_at.as_ref().map(|end| field("Secrets", format!("valid until {end}"))),
        );
        lines.extend(
            self.old_secrets_valid_until
                .as_ref()
                .map(|until| field("Old secrets", format!("valid until {until}"))),
        );
        lines
    }
}

impl Report for UsersReport {
    const KIND: &'static str = "Users";

    fn table(&self) -> Table {
        let table = Table::new().line(format!(
            "Cluster {}   {}",
            self.cluster_name,
            counted(self.users.len() as u64, "user")
        ));
        if self.users.is_empty() {
            return table;
        }
        let grid = Grid::of(&self.users)
            .left("USER", Always, |user| &user.name)
            .left("CREDENTIALS", IfRoom(1), UserView::credentials)
            .left("PRIVILEGES", Always, |user| Vec::from_iter(user.privileges().cloned()).join(" "))
            .may_be_cut(24);
        let suspended = self.users.iter().filter(|user| user.scripts_suspended);
        table.grid(grid).lines(suspended.map(|user| {
            Cell::new(
                Tone::Warn,
                format!("The scripts of {} are suspended, because one could not be stopped.", user.name),
            )
        }))
    }

    fn short(&self) -> String {
        self.users.iter().map(|user| format!("{}\n", user.name)).collect()
    }
}

impl Report for UserReport {
    const KIND: &'static str = "User";

    fn table(&self) -> Table {
        let user = &self.user;
        Table::new()
            .line(format!("User {} of {}   created {}", user.name, self.cluster_name, user.created_at))
            .lines(user.lines())
            .line(field("Credentials", user.credentials()))
            .lines(user.access_key_id.as_ref().map(|id| field("Access key id", id)))
            .line(field("Secrets created", &user.secrets_created_at))
    }

    fn short(&self) -> String {
        self.user.privileges().map(|privilege| format!("{privilege}\n")).collect()
    }
}

impl Report for UserChangeReport {
    const KIND: &'static str = "UserChange";

    fn table(&self) -> Table {
        let Self { cluster_name, name, .. } = self;
        let title = match self.step {
            _ if self.unchanged => format!("The user {name} of {cluster_name} is unchanged."),
            UserStep::Add => format!("Added the user {name} to {cluster_name}."),
            UserStep::Remove => format!("Removed the user {name} from {cluster_name}."),
            UserStep::Rotate => format!("Replaced the secrets of the user {name} of {cluster_name}."),
            UserStep::Grant | UserStep::Revoke | UserStep::Limit => {
                format!("Changed the user {name} of {cluster_name}.")
            }
        };
        let table = Table::new().line(title).lines(self.user.iter().flat_map(UserView::lines));
        let Some(token) = &self.token else { return table };
        let has_certificate = self.user.as_ref().is_some_and(|user| user.certificate);
        let reminder = "Its certificates still work. If one has leaked, remove the user, and use a new name.";
        let table = table.lines(
            (has_certificate && self.step == UserStep::Rotate).then(|| Cell::new(Tone::Warn, reminder)),
        );
        let key_id = self.user.as_ref().and_then(|user| user.access_key_id.as_ref());
        table
            .line(field("Token", token))
            .lines(key_id.map(|id| field("Access key id", id)))
            .lines(self.secret_access_key.as_ref().map(|secret| field("Secret access key", secret)))
            .line(Cell::new(Tone::Warn, "Store the secrets now. They are not shown again."))
    }

    /// The token. With an access key, its id and its secret follow on the next lines.
    fn short(&self) -> String {
        let key_id =
            self.user.as_ref().and_then(|user| user.access_key_id.as_ref()).filter(|_| self.token.is_some());
        self.token
            .iter()
            .chain(key_id)
            .chain(&self.secret_access_key)
            .map(|secret| format!("{secret}\n"))
            .collect()
    }
}

impl Report for AccessReport {
    const KIND: &'static str = "Access";

    fn table(&self) -> Table {
        let Self { name, action, resource, .. } = self;
        match &self.allowed_by {
            Some(grant) => Table::new()
                .line(Cell::new(Tone::Good, format!("yes: {name} may {action} {resource}")))
                .line(field("Allowed by", grant)),
            None => Table::new()
                .line(Cell::new(Tone::Bad, format!("no: {name} may not {action} {resource}")))
                .lines(fields("Its grants", &self.grants)),
        }
    }

    fn short(&self) -> String {
        if self.allowed { "yes\n" } else { "no\n" }.to_owned()
    }
}
