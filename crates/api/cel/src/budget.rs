//! The cost limit of an evaluation. Every step is charged in proportion to its work, so an
//! expensive expression always ends with an error, whatever its input.
//!
//! The units are those of upstream (1 for a selection or a call, 0.1 for a byte of text), and so
//! are the limits.

use super::error::EvalError;

/// Upstream's limit of one expression.
pub const PER_CALL_UNITS: u64 = 1_000_000;
/// Upstream's limit for all expressions of one request or object.
pub const TOTAL_UNITS: u64 = 10_000_000;
/// Upstream's limit of the match conditions of one webhook or policy.
pub const MATCH_CONDITIONS_UNITS: u64 = 2_500_000;

#[derive(Debug, Clone)]
pub struct Budget {
    remaining_tenths: u64,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(PER_CALL_UNITS)
    }
}

impl Budget {
    pub const fn new(units: u64) -> Self {
        Self { remaining_tenths: units.saturating_mul(10) }
    }

    pub const fn remaining_units(&self) -> u64 {
        self.remaining_tenths / 10
    }

    /// A sub-budget of at most `units` for one expression. Pass it to `deduct` afterwards.
    pub fn sub_budget(&self, units: u64) -> Self {
        Self { remaining_tenths: self.remaining_tenths.min(units.saturating_mul(10)) }
    }

    /// Deducts what a sub-budget of `units` has spent.
    pub fn deduct(&mut self, units: u64, sub_budget: &Self) {
        let granted = self.remaining_tenths.min(units.saturating_mul(10));
        self.remaining_tenths -= granted - sub_budget.remaining_tenths.min(granted);
    }

    pub(super) fn charge(&mut self, units: u64) -> Result<(), EvalError> {
        self.charge_tenths(units.saturating_mul(10))
    }

    /// Spends tenths of a unit, which is the cost of processing that many bytes or elements.
    pub(super) fn charge_tenths(&mut self, tenths: u64) -> Result<(), EvalError> {
        match self.remaining_tenths.checked_sub(tenths) {
            Some(left) => {
                self.remaining_tenths = left;
                Ok(())
            }
            None => {
                self.remaining_tenths = 0;
                Err(EvalError::CostExceeded)
            }
        }
    }
}
