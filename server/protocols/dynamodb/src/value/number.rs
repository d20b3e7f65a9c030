//! Decimal numbers with the precision and the range of DynamoDB. 38 digits fit into a `u128`.

use std::cmp::Ordering;
use std::fmt;

use crate::error::{Error, Result};

const MAX_DIGITS: u32 = 38;
/// The range of the exponent in scientific notation.
const MIN_MAGNITUDE: i64 = -130;
const MAX_MAGNITUDE: i64 = 125;

/// The value is `coefficient * 10^exponent`. Each value has one representation: the coefficient does not end
/// with a zero, and all fields of the number zero are zero.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, derive_more::Debug)]
#[debug("Number(..)")]
pub struct Number {
    negative: bool,
    coefficient: u128,
    exponent: i16,
}

impl Number {
    pub fn parse(text: &str) -> Result<Self> {
        let invalid =
            || Error::validation(format!("The parameter cannot be converted to a numeric value: {text}"));
        let unsigned = text.trim_prefix(['+', '-']);
        let (decimal, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = decimal.split_once('.').unwrap_or((decimal, ""));
        let digits = [whole, fraction].concat();
        if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(invalid());
        }
        let exponent = exponent.parse::<i64>().map_err(|_| invalid())?.saturating_sub(fraction.len() as i64);
        let significant = digits.trim_end_matches('0');
        if significant.is_empty() {
            // AWS checks the exponent of a zero too.
            return check_magnitude(exponent).map(|()| Self::default());
        }
        let exponent = exponent.saturating_add((digits.len() - significant.len()) as i64);
        Self::new(text.starts_with('-'), significant.parse().map_err(|_| too_precise())?, exponent)
    }

    /// The result is exact. It is an error if the result needs more than 38 digits.
    pub fn add(&self, other: &Self) -> Result<Self> {
        if self.coefficient == 0 || other.coefficient == 0 {
            return Ok(if self.coefficient == 0 { *other } else { *self });
        }
        // An overflow means that the result has at least 39 digits, and that its last digit is not zero.
        let exponent = self.exponent.min(other.exponent);
        let align = |number: &Self| {
            let factor = 10_u128.checked_pow(number.exponent.abs_diff(exponent).into());
            factor.and_then(|factor| number.coefficient.checked_mul(factor)).ok_or_else(too_precise)
        };
        let left = align(self)?;
        let right = align(other)?;
        let coefficient = match self.negative == other.negative {
            true => left.checked_add(right).ok_or_else(too_precise)?,
            false => left.abs_diff(right),
        };
        Self::new(if left > right { self.negative } else { other.negative }, coefficient, exponent.into())
    }

    pub fn subtract(&self, other: &Self) -> Result<Self> {
        self.add(&Self { negative: !other.negative && other.coefficient != 0, ..*other })
    }

    /// The size that AWS uses for limits and for capacity.
    pub fn size(&self) -> usize {
        let whole = (self.magnitude() + 1).clamp(0, self.digits().into()) as usize;
        let fraction = self.digits() as usize - whole;
        1 + usize::from(self.negative) + whole.div_ceil(2) + fraction.div_ceil(2)
    }

    /// The stored form in keys. Zero is 1 and then 17 zero bytes. A positive number is 2, its magnitude plus
    /// 130, and its digits, padded with zeros to 38 digits, as a big-endian `u128`. A negative number is 0, and
    /// then the same 17 bytes with all bits inverted.
    pub(super) fn ordered_bytes(&self) -> [u8; 18] {
        let magnitude = (self.magnitude() - MIN_MAGNITUDE) as u8;
        let padded = self.coefficient * 10_u128.pow(MAX_DIGITS - self.digits());
        let (sign, magnitude, padded) = match (self.coefficient, self.negative) {
            (0, _) => (1, 0, 0),
            (_, true) => (0, !magnitude, !padded),
            (_, false) => (2, magnitude, padded),
        };
        let mut bytes = [sign; 18];
        bytes[1] = magnitude;
        bytes[2..].copy_from_slice(&padded.to_be_bytes());
        bytes
    }

    /// The arguments of [`Self::new`].
    pub(super) fn parts(&self) -> (bool, u128, i64) {
        (self.negative, self.coefficient, self.exponent.into())
    }

    pub(super) fn new(negative: bool, mut coefficient: u128, mut exponent: i64) -> Result<Self> {
        if coefficient == 0 {
            return Ok(Self::default());
        }
        while coefficient.is_multiple_of(10) {
            (coefficient, exponent) = (coefficient / 10, exponent.saturating_add(1));
        }
        if coefficient.ilog10() >= MAX_DIGITS {
            return Err(too_precise());
        }
        check_magnitude(exponent.saturating_add(coefficient.ilog10().into()))?;
        Ok(Self { negative, coefficient, exponent: exponent as i16 })
    }

    fn digits(&self) -> u32 {
        self.coefficient.checked_ilog10().map_or(0, |log| log + 1)
    }

    /// The exponent in scientific notation.
    fn magnitude(&self) -> i64 {
        i64::from(self.exponent) + i64::from(self.digits()) - 1
    }
}

fn too_precise() -> Error {
    Error::validation("Attempting to store more than 38 significant digits in a Number")
}

fn check_magnitude(magnitude: i64) -> Result<()> {
    let (problem, comparison) = match magnitude {
        ..MIN_MAGNITUDE => ("underflow", "smaller"),
        MIN_MAGNITUDE..=MAX_MAGNITUDE => return Ok(()),
        _ => ("overflow", "larger"),
    };
    Err(Error::validation(format!(
        "Number {problem}. Attempting to store a number with magnitude {comparison} than supported range"
    )))
}

impl From<usize> for Number {
    fn from(count: usize) -> Self {
        // 20 digits are always in range.
        Self::new(false, count as u128, 0).unwrap_or_default()
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        self.ordered_bytes().cmp(&other.ordered_bytes())
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// As in the responses of AWS, there is no exponent.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.negative { "-" } else { "" };
        let places = usize::from(self.exponent.unsigned_abs());
        if self.exponent >= 0 {
            return write!(f, "{sign}{}{}", self.coefficient, "0".repeat(places));
        }
        let digits = format!("{:0width$}", self.coefficient, width = places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - places);
        write!(f, "{sign}{whole}.{fraction}")
    }
}
