//! Numbers as Redis parses and prints them.

/// Accepts only the canonical form: no plus sign, no leading zeroes and no spaces.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] => Some(0),
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Accepts `inf`, but neither NaN nor a finite number that is too large.
pub fn parse_float(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    let overflows = number.is_infinite() && text.iter().any(u8::is_ascii_digit);
    (!number.is_nan() && !overflows).then_some(number)
}

/// The shortest text that parses to the same number. Like `%.17g` in C, it uses an exponent only for very large and
/// very small numbers.
pub fn format_float(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number == 0.0 || number.is_infinite() || (1e-4..1e17).contains(&number.abs()) {
        return number.to_string();
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or_default())
}

/// The sum for `INCRBYFLOAT` and `HINCRBYFLOAT`, or `None` if it is not finite. Both texts must be valid floats.
///
/// Redis adds with extended precision and prints up to 17 decimal places, so that 0.1 + 0.2 is 0.3. Decimal arithmetic
/// gives the same result. Only numbers above 10^20 are added as binary floats.
pub fn add_floats(current: &[u8], increment: &[u8]) -> Option<String> {
    let exact_sum = || parse_fixed_point(current)?.checked_add(parse_fixed_point(increment)?);
    exact_sum().map(format_fixed_point).or_else(|| {
        // Adding zero turns -0 into 0.
        let sum = parse_float(current)? + parse_float(increment)? + 0.0;
        sum.is_finite().then(|| sum.to_string())
    })
}

/// Parses a number in units of 10^-18, and drops further digits.
fn parse_fixed_point(text: &[u8]) -> Option<i128> {
    let text = str::from_utf8(text).ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = mantissa.trim_start_matches(['+', '-']);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let length = (whole.len() + 18).saturating_add_signed(exponent.parse::<i16>().ok()?.into());
    let mut digits = whole.chars().chain(fraction.chars()).chain(std::iter::repeat('0')).take(length);
    let units =
        digits.try_fold(0_i128, |sum, digit| sum.checked_mul(10)?.checked_add(digit.to_digit(10)?.into()))?;
    Some(if mantissa.starts_with('-') { -units } else { units })
}

/// Rounds to 17 decimal places. A tie is rounded to the even digit.
fn format_fixed_point(units: i128) -> String {
    const ONE: u128 = 10_u128.pow(17);
    let truncated = units.unsigned_abs() / 10;
    let last_digit = units.unsigned_abs() % 10;
    let rounded = truncated + u128::from(last_digit + truncated % 2 > 5);
    let sign = if units < 0 && rounded > 0 { "-" } else { "" };
    let text = format!("{sign}{}.{:017}", rounded / ONE, rounded % ONE);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_have_no_binary_rounding_errors_and_no_exponent() {
        for (current, increment, sum) in [
            ("0.1", "0.2", "0.3"),
            ("1", "-1.1", "-0.1"),
            ("5.0e3", "+2E2", "5200"),
            ("9007199254740993", "2", "9007199254740995"),
            ("0.02439024390243902", "-0.024390243902439025", "0"),
            (".5", "1e-30", "0.5"),
            ("1e21", "1", "1000000000000000000000"),
        ] {
            assert_eq!(add_floats(current.as_bytes(), increment.as_bytes()).unwrap(), sum);
        }
        assert_eq!((add_floats(b"1", b"inf"), add_floats(b"1e308", b"1e308")), (None, None));
    }

    #[test]
    fn only_canonical_integers_are_accepted() {
        assert_eq!(parse_integer(b"-9223372036854775808"), Some(i64::MIN));
        for text in ["", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808"] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn floats_round_trip() {
        for text in ["0", "-0", "1.5", "0.0001", "1e-05", "1.25e+30", "inf", "-inf"] {
            assert_eq!(format_float(parse_float(text.as_bytes()).unwrap()), text);
        }
        assert_eq!((parse_float(b"nan"), parse_float(b"1e999"), parse_float(b" 1")), (None, None, None));
    }
}
