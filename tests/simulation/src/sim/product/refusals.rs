//! The errors that the circumstances of a run explain. Each other one is a violation.

use duet_client::{Class, ClientError, Error};
use duet_proto::Mode;

use super::{Feature, ProductPlan};
use crate::sim::Fault;

/// The reasons for which a namespace may refuse a request.
#[derive(Clone, Copy)]
pub(super) struct Refusals {
    /// Whether a fault or an operator can delay a request.
    is_disturbed: bool,
    may_be_eventual: bool,
    members_leave: bool,
    has_quota: bool,
    disks_fill: bool,
    disks_fail: bool,
}

impl Refusals {
    pub(super) fn of(plan: &ProductPlan, space: usize) -> Refusals {
        let mut faults = plan.base.faults.iter().map(|(_, fault)| fault);
        Refusals {
            is_disturbed: !plan.is_calm() || plan.has(Feature::Switches) || plan.moves_members(),
            may_be_eventual: !plan.stays(space, Mode::Strong),
            members_leave: plan.moves_members(),
            has_quota: plan.has(Feature::Quotas) && space == 0,
            disks_fill: faults.clone().any(|fault| matches!(fault, Fault::FullDisk { .. })),
            disks_fail: faults.any(|fault| matches!(fault, Fault::FailingDisk { .. })),
        }
    }

    pub(super) fn is_empty(self) -> bool {
        !(self.is_disturbed || self.may_be_eventual || self.has_quota)
    }

    /// Returns the answer to a request that needs a strong namespace, or `None` if its error has a reason.
    pub(super) fn judge<T>(self, request: &str, answer: Result<T, ClientError>) -> Result<Option<T>, String> {
        let Err(error) = answer else { return Ok(answer.ok()) };
        let has_reason = match error.cluster() {
            Some(Error::Unsupported { mode: Mode::Eventual, .. }) => self.may_be_eventual,
            Some(Error::SessionRewound { .. }) => self.may_be_eventual && self.members_leave,
            Some(Error::QuotaExceeded { .. }) => self.has_quota,
            Some(Error::DiskFull { .. }) => self.disks_fill || self.disks_fail,
            Some(Error::Internal { .. }) => self.disks_fail,
            Some(Error::LeaseNotFound { .. }) => self.is_disturbed,
            _ => self.is_disturbed && matches!(error.class(), Class::Retry | Class::Unknown),
        };
        if has_reason { Ok(None) } else { Err(format!("{request} is refused without a reason: {error:?}")) }
    }
}
