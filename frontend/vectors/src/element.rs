//! The number formats of a vector's components. All are little-endian.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
}

impl Element {
    /// Returns the size of one vector component of this type, in bytes.
    pub fn size(self) -> usize {
        match self {
            Self::Float32 => 4,
            Self::Float64 => 8,
            Self::Float16 | Self::BFloat16 => 2,
        }
    }

    /// Rounds `number` to the nearest value of this format, and appends its little-endian bytes to `out`.
    pub(crate) fn encode(self, number: f64, out: &mut Vec<u8>) {
        match self {
            Self::Float32 => out.extend((number as f32).to_le_bytes()),
            Self::Float64 => out.extend(number.to_le_bytes()),
            Self::Float16 => out.extend(narrow(number, 10).to_le_bytes()),
            Self::BFloat16 => out.extend(narrow(number, 7).to_le_bytes()),
        }
    }
}

/// Rounds `number` to a 16-bit IEEE 754 format with `fraction_bits` bits of fraction, with ties to even, and
/// returns its bits.
fn narrow(number: f64, fraction_bits: u32) -> u16 {
    let infinity = 0x7fff >> fraction_bits << fraction_bits;
    if number.is_nan() {
        return 0x7fff;
    }
    let bias: i64 = (1 << (14 - fraction_bits)) - 1;
    let exponent = ((number.abs().to_bits() >> 52) as i64 - 1023).clamp(1 - bias, bias);
    let last_place = f64::from_bits(((exponent - i64::from(fraction_bits) + 1023) as u64) << 52);
    let significand = (number.abs() / last_place).round_ties_even() as u16;
    // The significand's leading bit, which subnormal numbers lack, carries into the exponent.
    let magnitude = significand.saturating_add(((exponent + bias - 1) as u16) << fraction_bits);
    u16::from(number.is_sign_negative()) << 15 | magnitude.min(infinity)
}

/// Decodes a little-endian half-precision float. The code is simple enough for the compiler to vectorize.
#[inline(always)]
pub(crate) fn decode_float16(bytes: [u8; 2]) -> f32 {
    const SMALLEST: f32 = 1.0 / (1 << 24) as f32;
    let bits = u32::from(u16::from_le_bytes(bytes));
    let magnitude = bits & 0x7fff;
    let rebias = if magnitude < 0x7c00 { 127 - 15 } else { 255 - 31 };
    let normal = (magnitude << 13) + (rebias << 23);
    let subnormal = (magnitude as f32 * SMALLEST).to_bits();
    f32::from_bits((bits & 0x8000) << 16 | if magnitude < 0x400 { subnormal } else { normal })
}

#[inline(always)]
pub(crate) fn decode_bfloat16(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_every_value(fraction_bits: u32, decode: fn([u8; 2]) -> f32) {
        let value = |bits: u16| f64::from(decode(bits.to_le_bytes()));
        for bits in (0..u16::MAX).filter(|bits| !value(*bits).is_nan()) {
            assert_eq!(narrow(value(bits), fraction_bits), bits);
            let tie = value(bits).midpoint(value(bits + 1));
            if tie.is_finite() {
                assert_eq!(narrow(tie * (1.0 - 1e-12), fraction_bits), bits);
                assert_eq!(narrow(tie, fraction_bits), bits.next_multiple_of(2));
                assert_eq!(narrow(tie * (1.0 + 1e-12), fraction_bits), bits + 1);
            }
        }
        assert!(value(narrow(f64::NAN, fraction_bits)).is_nan());
        assert_eq!(value(narrow(f64::MIN, fraction_bits)), f64::NEG_INFINITY);
        assert_eq!(narrow(f64::MIN_POSITIVE, fraction_bits), 0);
    }

    #[test]
    fn numbers_round_to_the_nearest_value_of_16_bits() {
        check_every_value(10, decode_float16);
        check_every_value(7, decode_bfloat16);
        assert_eq!([1.0, -2.0, 65_519.0, 65_520.0].map(|x| narrow(x, 10)), [0x3c00, 0xc000, 0x7bff, 0x7c00]);
    }
}
