//! The partition of a key, as Kafka's producers choose it.
//!
//! Invariant: each partitioner agrees with its producers and with the SQL function `append`, so
//! that one producer can take a topic over from another and keep every key where it is.

/// A rule that assigns record keys to partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Partitioner {
    /// `positive(murmur2(key)) mod partitions`: Java's `BuiltInPartitioner.partitionForKey`.
    #[default]
    Murmur2,
    /// The unsigned CRC-32: librdkafka's `consistent_random`.
    Crc32,
    /// The absolute value of the signed 32-bit FNV-1a hash: Sarama's `NewHashPartitioner`.
    Fnv1a,
}

impl Partitioner {
    /// Every partitioner.
    pub const ALL: &[Self] = &[Self::Murmur2, Self::Crc32, Self::Fnv1a];

    /// The name in profiles and in the database.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2",
            Self::Crc32 => "crc32",
            Self::Fnv1a => "fnv1a",
        }
    }

    /// The inverse of [`Self::as_str`].
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|partitioner| partitioner.as_str() == name)
    }

    /// The partition of a record key.
    ///
    /// # Panics
    /// When `partitions` is not positive.
    pub fn partition_of(self, key: &[u8], partitions: i32) -> i32 {
        assert!(partitions > 0, "a topic has at least one partition");
        let hash = match self {
            Self::Murmur2 => murmur2(key) & 0x7FFF_FFFF,
            Self::Crc32 => crc32(key),
            Self::Fnv1a => fnv1a(key).cast_signed().unsigned_abs(),
        };
        (hash % partitions.unsigned_abs()).cast_signed()
    }
}

/// The partition of a record key under the default partitioner.
///
/// # Panics
/// When `partitions` is not positive.
pub fn partition_of(key: &[u8], partitions: i32) -> i32 {
    Partitioner::Murmur2.partition_of(key, partitions)
}

fn crc32(data: &[u8]) -> u32 {
    let shift = |hash: u32, _| (hash >> 1) ^ ((hash & 1) * 0xEDB8_8320);
    !data.iter().fold(u32::MAX, |hash, byte| (0..8).fold(hash ^ u32::from(*byte), shift))
}

fn fnv1a(data: &[u8]) -> u32 {
    data.iter().fold(0x811C_9DC5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_B28C;
    const M: u32 = 0x5BD1_E995;
    let length = u32::try_from(data.len()).expect("a key is shorter than 4 GiB");
    let (words, tail) = data.as_chunks::<4>();
    let mut hash = SEED ^ length;
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> 24;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }

    if !tail.is_empty() {
        for (place, byte) in tail.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * place);
        }
        hash = hash.wrapping_mul(M);
    }

    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values of Kafka's own `UtilsTest.testMurmur2`.
    #[test]
    fn as_kafka_computes_it() {
        for (text, expected) in [
            ("21", -973_932_308_i32),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(text.as_bytes()).cast_signed(), expected, "{text}");
        }
    }
}
