//! What a thief would get. The cluster judges that, and all reports show its result.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::{Cell, Tone, states};

states! {
    pub enum Theft { Disk, Backup, EarlierCopy }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Revealed {
    NoValues,
    SomeValues,
    #[default]
    Unknown,
    Everything,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct ExposureView {
    /// False if no member has judged it, or if the caller has none of the roles monitor, operate and admin.
    pub judged: bool,
    /// What the data disk of a member reveals.
    pub disk: Revealed,
    /// What the backups that the cluster knows reveal.
    pub backup: Revealed,
    pub causes: Vec<ExposureCause>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ExposureCause {
    pub name: String,
    /// "disk", "backup" or "earlier-copy".
    pub stolen: Theft,
    pub message: String,
    pub remedy: Option<String>,
    /// Whether `doctor` warns about it.
    pub needs_action: bool,
}

impl From<v1::exposure::Revealed> for Revealed {
    fn from(revealed: v1::exposure::Revealed) -> Self {
        match revealed {
            v1::exposure::Revealed::NoValues => Self::NoValues,
            v1::exposure::Revealed::SomeValues => Self::SomeValues,
            v1::exposure::Revealed::Unknown => Self::Unknown,
            v1::exposure::Revealed::Everything => Self::Everything,
        }
    }
}

impl From<v1::Exposure> for ExposureView {
    fn from(exposure: v1::Exposure) -> Self {
        let causes = exposure.causes.iter().map(|cause| ExposureCause {
            name: cause.name.clone(),
            stolen: match cause.theft() {
                v1::exposure::Theft::Backup => Theft::Backup,
                v1::exposure::Theft::EarlierCopy => Theft::EarlierCopy,
                v1::exposure::Theft::Disk | v1::exposure::Theft::Unspecified => Theft::Disk,
            },
            message: cause.message.clone(),
            remedy: (!cause.remedy.is_empty()).then(|| cause.remedy.replace("{cli}", "elastickv-admin")),
            needs_action: cause.needs_action,
        });
        Self {
            judged: true,
            disk: exposure.disk().into(),
            backup: exposure.backup().into(),
            causes: causes.collect(),
        }
    }
}

impl Revealed {
    pub fn sentence(self, stolen: &str) -> Cell {
        match self {
            Self::NoValues => Cell::new(Tone::Good, format!("A stolen {stolen} would reveal no values.")),
            Self::SomeValues => Cell::new(Tone::Warn, format!("A stolen {stolen} would reveal some values.")),
            Self::Unknown => {
                Cell::new(Tone::Warn, format!("The cluster cannot tell what a stolen {stolen} would reveal."))
            }
            Self::Everything => Cell::new(Tone::Bad, format!("A stolen {stolen} would reveal everything.")),
        }
    }
}

impl ExposureView {
    /// A sentence for each kind of theft, followed by its causes.
    pub fn lines(&self) -> Vec<Cell> {
        if !self.judged {
            return vec![Cell::new(
                Tone::Dim,
                "What a thief would get is unknown. The check needs a leader and an operator role.",
            )];
        }
        let causes = |stolen| {
            self.causes
                .iter()
                .filter(move |it| it.stolen == stolen)
                .map(|it| Cell::from(format!("- {}", it.message)))
        };
        let mut lines = vec![self.disk.sentence("disk")];
        lines.extend(causes(Theft::Disk));
        lines.push(self.backup.sentence("backup"));
        lines.extend(causes(Theft::Backup));
        if causes(Theft::EarlierCopy).next().is_some() {
            lines.push(Cell::new(
                Tone::Warn,
                "An earlier disk or backup may have secrets that are still in use.",
            ));
            lines.extend(causes(Theft::EarlierCopy));
        }
        lines
    }

    pub fn needs_action(&self) -> impl Iterator<Item = &ExposureCause> {
        self.causes.iter().filter(|cause| cause.needs_action)
    }
}
