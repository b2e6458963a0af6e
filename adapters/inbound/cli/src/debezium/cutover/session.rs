//! The audit arguments, output and exit codes of the commands that run a cutover.

use super::render;
use crate::{Exit, print_line, print_stderr};
use anyhow::Context as _;
use application_core::debezium::cutover::{Cutover, Error, Procedure, Runner};
use application_core::operator::ports::ActionContext;
use clap::Args;
use domain_core::cutover::CutoverState;
use domain_core::identity::{ActReference, OperatorId, ReasonCode, ReasonText};
use domain_core::permission::Permission;

/// The audit arguments of a command that changes a cutover.
#[derive(Debug, Clone, Args)]
pub struct CutoverJustification {
    /// Incident or change ticket, recorded in the audit log
    #[arg(long, value_name = "ID")]
    reference: String,
    /// Reason for the action, recorded in the audit log
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Your own category for the reason, recorded in the audit log
    #[arg(long, value_name = "CODE", default_value = "OPERATOR")]
    reason_code: String,
    /// Ticket in which another person approved the cutover; required to approve your own plan
    #[arg(long, value_name = "ID")]
    approval: Option<String>,
}

/// The runner, the operator and the output format of a command.
pub struct CutoverSession {
    /// Runs the cutover.
    pub runner: Runner,
    /// The operator, as the audit log names them.
    pub operator: OperatorId,
    /// Whether to print JSON instead of text.
    pub json: bool,
}

impl CutoverSession {
    /// Plans, approves and runs a cutover, or resumes it, and prints the result.
    ///
    /// # Errors
    /// Any failure that has no exit code of its own.
    pub async fn apply(
        &self,
        procedure: &dyn Procedure,
        why: &CutoverJustification,
    ) -> anyhow::Result<Exit> {
        let result = self.runner.apply(procedure, &self.action(why)?).await;
        self.conclude(result).await
    }

    /// The audit context for a request.
    ///
    /// # Errors
    /// An argument is invalid.
    pub fn action(&self, why: &CutoverJustification) -> anyhow::Result<ActionContext> {
        let approval = why.approval.as_deref().map(ActReference::parse);
        Ok(ActionContext {
            operator: self.operator.clone(),
            permission: Permission::Control.as_str(),
            reason_code: ReasonCode::parse(why.reason_code.as_str()).context("--reason-code")?,
            reason: ReasonText::parse(why.reason.as_str()).context("--reason")?,
            reference: ActReference::parse(why.reference.as_str()).context("--reference")?,
            approval: approval.transpose().context("--approval")?,
        })
    }

    /// Prints the result of a cutover command, and returns its exit code.
    pub(super) async fn conclude(&self, result: Result<Cutover, Error>) -> anyhow::Result<Exit> {
        match result {
            Ok(cutover) if self.json => print_line(serde_json::to_string(&cutover)?)?,
            Ok(cutover) if cutover.state == CutoverState::Planned => {
                print_line(render::status(&cutover))?
            }
            Ok(cutover) => print_line(render::summary(&cutover))?,
            Err(Error::Rejected(reason)) => {
                print_stderr(reason);
                return Ok(Exit::Rejected);
            }
            Err(Error::Store(error)) => return Err(error.into()),
            Err(error) => {
                print_stderr(error);
                // A failed step can leave appends frozen, so the latest cutover's state is shown.
                let latest = self.runner.store.find(None).await;
                match latest {
                    Ok(Some(cutover)) => print_stderr(render::summary(&cutover)),
                    _ => print_stderr("appends may be frozen; run `countersign cutover status`"),
                }
                return Ok(Exit::Failed);
            }
        }
        Ok(Exit::Done)
    }
}
