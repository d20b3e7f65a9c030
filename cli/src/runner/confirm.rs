//! Asks the operator to confirm steps that cannot be undone.

use crate::client::Session;
use crate::error::{CliError, Code};
use crate::ui::Ui;

/// A step that cannot be undone, with the value of `--expect-cluster`.
#[derive(Debug)]
pub struct IrreversibleStep<'a> {
    pub consequences: Vec<String>,
    pub cluster_name: &'a str,

    pub expected: Option<&'a str>,
    /// The command line to show in the hint, without the program name. `None` if the arguments must not be shown.
    pub command: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Consent {
    Given,
    Ask,
    Missing,
}

fn consent(yes: bool, expected: bool, can_ask: bool) -> Consent {
    match (yes, expected, can_ask) {
        (true, true, _) => Consent::Given,
        (true, false, _) | (false, _, false) => Consent::Missing,
        (false, _, true) => Consent::Ask,
    }
}

/// Waits for the operator's confirmation. The caller must first compare `step.expected` with the cluster's name.
/// A dry run continues, as after [`Session::describe_effects`].
pub(crate) async fn confirm(session: &Session, ui: &Ui, step: &IrreversibleStep<'_>) -> Result<(), CliError> {
    if session.is_dry_run() {
        session.describe_effects(&step.consequences);
        return Ok(());
    }
    match consent(session.is_confirmed(), step.expected.is_some(), ui.can_ask()) {
        Consent::Given => Ok(()),
        Consent::Missing => Err(not_confirmed(step)),
        Consent::Ask => {
            let lines: String = step.consequences.iter().map(|line| format!("  {line}\n")).collect();
            ask_for_name(session, ui, &lines, step.cluster_name).await
        }
    }
}

fn not_confirmed(step: &IrreversibleStep<'_>) -> CliError {
    let text = format!("not confirmed: {}", step.consequences.join("; "));
    let command =
        step.command.as_ref().map_or("run it again with".to_owned(), |line| format!("{{cli}} {line}"));
    let hint = format!("{command} --yes --expect-cluster {}", step.cluster_name);
    CliError::new(Code::ConfirmationNeeded, text).hint(hint)
}

/// Shows `lines`, and asks the operator to type the cluster's name.
pub(crate) async fn ask_for_name(
    session: &Session,
    ui: &Ui,
    lines: &str,
    cluster_name: &str,
) -> Result<(), CliError> {
    session.progress().hush(true);
    let question = format!("{lines}Type the name of the cluster, {cluster_name}, to continue: ");
    let typed = ui.ask(&question).await;
    session.progress().hush(false);
    // The time limit does not include the time spent waiting for the operator.
    session.begin_again();
    let text = match typed {
        Some(typed) if typed == cluster_name => return Ok(()),
        Some(typed) => format!("you typed {typed:?} instead of {cluster_name:?}"),
        None => "you typed no name".to_owned(),
    };
    Err(CliError::new(Code::Declined, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmation_needs_both_flags_or_an_interactive_prompt() {
        assert_eq!(consent(true, true, false), Consent::Given);
        assert_eq!(consent(true, true, true), Consent::Given);
        assert_eq!(consent(false, true, true), Consent::Ask);
        assert_eq!(consent(false, false, true), Consent::Ask);
        for (yes, expected, can_ask) in
            [(true, false, false), (true, false, true), (false, true, false), (false, false, false)]
        {
            assert_eq!(consent(yes, expected, can_ask), Consent::Missing, "{yes} {expected} {can_ask}");
        }
    }
}
