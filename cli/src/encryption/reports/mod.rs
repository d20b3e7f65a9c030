//! Reports about encryption.

mod disable;
mod enable;
mod enum_names;
mod evidence;
mod evidence_markdown;
mod exposure;
mod forecast;
mod history;
mod job;
mod kek;
mod keys;
mod member_keks;
mod node_ids;
mod operation;
mod policy;
mod preflight;
mod resync;
mod rewrap;
mod simulation;
mod status;
mod status_table;
mod status_warnings;
mod verification;

pub use disable::DisableReport;
pub use enable::EnableReport;
pub use enum_names::{
    FULLY_ENCRYPTED, NEW_DATA_ENCRYPTED, key_hex, kind_word, operation_text, purpose_word, stage_text,
};
pub use evidence::{EvidenceReport, Gathered, LeakEvidence, VISIBLE};
pub use exposure::{ExposureView, Revealed};
pub use forecast::KeyBudget;
pub use history::OperationHistoryReport;
pub use job::{JobMemberView, JobReport, JobView};
pub use kek::{KekReport, LeakView};
pub use keys::{KeyReport, KeyView, KeysReport, RegisteredReport, RegisteredRow, full_id_text};
pub use member_keks::MemberKek;
pub use node_ids::NodeIdsReport;
pub use operation::{OperationReport, OperationView, OperationsReport, WaitingView};
pub use policy::{PolicyReport, PolicyView};
pub use preflight::{CheckReport, FindingView, JudgementView};
pub use resync::{ResyncKey, ResyncReport};
pub use rewrap::RewrapView;
pub use simulation::{SimulationReport, Unreadable};
pub use status::{EncryptionStatusReport, MemberReply};
pub use verification::{MemberCounts, Verification};
