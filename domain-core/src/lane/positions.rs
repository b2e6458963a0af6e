//! A compact encoding of a batch's positions (its events' numbers in the outbox) and Kafka offsets.
//!
//! Each number is stored as its difference from the previous one (from zero for the first), in
//! zigzag LEB128. Consecutive numbers take one byte each.

/// The high bit of a LEB128 byte, which says that another byte follows.
const CONTINUATION: u8 = 0x80;

/// Encodes numbers in the order they are given.
pub fn encode_positions(numbers: impl IntoIterator<Item = i64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut previous = 0_i64;
    for number in numbers {
        let difference = number.wrapping_sub(previous);
        // Zigzag encoding maps 0, -1, 1, -2, … to 0, 1, 2, 3, …
        let mut remaining = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
        while remaining >= u64::from(CONTINUATION) {
            bytes.push(remaining.to_le_bytes()[0] | CONTINUATION);
            remaining >>= 7;
        }
        bytes.push(remaining.to_le_bytes()[0]);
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
        // The differences -65 and 128 become 129 and 256, which take two bytes each.
        assert_eq!(encode_positions([-65, 63]), [0x81, 0x01, 0x80, 0x02]);
        assert_eq!(encode_positions([i64::MIN]).len(), 10);
        // Three bytes for the first number, and one for each of the other 999.
        assert_eq!(encode_positions(1_000_000..1_001_000).len(), 1_002);
    }
}
