//! In a protected context (a saved connection profile), every change requires a reason and the cluster's name.
//!
//! An irreversible command asks for the cluster's name itself, so this module does not ask a second time. This module
//! does not compare `--expect-cluster` with the real name. Each command does that before it sends a change.

use super::confirm::ask_for_name;
use super::leader::find_leader;
use crate::args::SafetyOptions;
use crate::client::Session;
use crate::client::contexts::ContextSettings;
use crate::error::{CliError, Code};
use crate::ui::Ui;

#[derive(Clone, Copy, Debug)]
pub struct ProtectionCheck<'a> {
    context: &'a str,
    safety: SafetyOptions<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Requirement {
    Nothing,
    Ask,
    Reason,
    Name,
}

impl<'a> ProtectionCheck<'a> {
    /// Returns `None` if the command changes nothing or the context is not protected.
    pub fn of(settings: &'a ContextSettings, safety: Option<SafetyOptions<'a>>) -> Option<Self> {
        let context = settings.context.value.as_ref().filter(|_| settings.protected.value)?;
        Some(Self { context: context.as_str(), safety: safety? })
    }

    pub(crate) async fn enforce(&self, session: &Session, ui: &Ui) -> Result<(), CliError> {
        match self.missing_requirement(ui.can_ask() && !session.is_confirmed()) {
            Requirement::Nothing => Ok(()),
            Requirement::Ask => {
                let survey = find_leader(session, None).await?;
                let lines = format!("  context {} is protected\n", self.context);
                ask_for_name(session, ui, &lines, &survey.cluster_name).await
            }
            Requirement::Reason => Err(self.refused("changes need --reason TEXT")),
            Requirement::Name => {
                Err(self.refused("changes need the name of the cluster: --expect-cluster NAME"))
            }
        }
    }

    fn missing_requirement(&self, can_ask: bool) -> Requirement {
        let SafetyOptions { expect, asks, .. } = self.safety;
        match (expect.reason.is_empty(), asks || expect.expect_cluster.is_some(), can_ask) {
            (true, _, _) => Requirement::Reason,
            (false, true, _) => Requirement::Nothing,
            (false, false, true) => Requirement::Ask,
            (false, false, false) => Requirement::Name,
        }
    }

    fn refused(&self, text: &str) -> CliError {
        CliError::new(Code::ProtectedContext, format!("context {} is protected: {text}", self.context))
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::args::ExpectArgs;

    fn missing_requirement(reason: &str, named: bool, asks: bool, can_ask: bool) -> Requirement {
        let expect_cluster = named.then(|| "demo".to_owned());
        let expect = ExpectArgs { reason: reason.to_owned(), expect_cluster, ..ExpectArgs::default() };
        let safety = SafetyOptions { asks, ..SafetyOptions::of_many(&expect) };
        ProtectionCheck { context: "prod", safety }.missing_requirement(can_ask)
    }

    #[test]
    fn requires_a_reason_and_a_single_confirmation() {
        assert_eq!(missing_requirement("", true, true, true), Requirement::Reason);
        assert_eq!(missing_requirement("why", true, false, false), Requirement::Nothing);
        assert_eq!(missing_requirement("why", false, false, true), Requirement::Ask);
        assert_eq!(missing_requirement("why", false, false, false), Requirement::Name);
        // The command itself asks for the name, or fails if it cannot ask.
        assert_eq!(missing_requirement("why", false, true, false), Requirement::Nothing);
    }
}
