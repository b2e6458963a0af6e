//! A compact encoding of a batch's positions and offsets.
//!
//! Each number is stored as its difference from the previous one (from zero for the first), in
//! zigzag LEB128. Consecutive numbers take one byte each.

/// Encodes numbers in the order they are given.
pub fn encode_positions(numbers: impl IntoIterator<Item = i64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut previous = 0_i64;
    for number in numbers {
        let difference = number.wrapping_sub(previous);
        let mut left = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
        while left >= 0x80 {
            bytes.push(left.to_le_bytes()[0] | 0x80);
            left >>= 7;
        }
        bytes.push(left.to_le_bytes()[0]);
        previous = number;
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nearby_position_takes_one_byte() {
        assert!(encode_positions([]).is_empty());
        assert_eq!(encode_positions([0, 1, 2, 1]), [0, 2, 2, 1]);
        assert_eq!(encode_positions([-65, 63]), [0x81, 0x01, 0x80, 0x02]);
        assert_eq!(encode_positions([i64::MIN]).len(), 10);
        assert_eq!(encode_positions(1_000_000..1_001_000).len(), 1_002);
    }
}
