//! Maps `u64` values to buckets: one per value below 8, and four per power of two above that.
//!
//! A value's highest set bit and the two bits after it select the bucket, so a bucket's width is at
//! most 25% of its lower bound.

use std::ops::RangeInclusive;

/// The number of bits that select the bucket within a power of two.
const DETAIL_BITS: u32 = 2;
const PER_POWER: usize = 1 << DETAIL_BITS;
/// The total number of buckets: one per value below `PER_POWER`, and `PER_POWER` for every higher
/// power of two.
pub(crate) const BUCKETS: usize = PER_POWER * (u64::BITS - DETAIL_BITS + 1) as usize;

pub(crate) fn index(value: u64) -> usize {
    if value < PER_POWER as u64 {
        return value as usize;
    }
    let shift = u64::BITS - 1 - value.leading_zeros() - DETAIL_BITS;
    let detail = (value >> shift) as usize - PER_POWER;
    PER_POWER * (shift as usize + 1) + detail
}

/// The range of values in a bucket.
pub(crate) fn values(bucket: usize) -> RangeInclusive<u64> {
    if bucket < PER_POWER {
        return bucket as u64..=bucket as u64;
    }
    let shift = bucket / PER_POWER - 1;
    let first = ((bucket % PER_POWER + PER_POWER) as u64) << shift;
    first..=first + ((1 << shift) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_cover_all_values_without_gaps() {
        let mut next = 0;
        for bucket in 0..BUCKETS {
            let values = values(bucket);
            assert_eq!(*values.start(), next, "bucket {bucket}");
            assert_eq!(index(*values.start()), bucket);
            assert_eq!(index(*values.end()), bucket);
            next = values.end().wrapping_add(1);
        }
        assert_eq!(next, 0, "the last bucket ends with the last value");
    }

    #[test]
    fn bucket_width_is_at_most_a_quarter_of_its_lower_bound() {
        for bucket in 0..BUCKETS {
            let (first, last) = values(bucket).into_inner();
            assert!(bucket >= 8 || first == last, "bucket {bucket}");
            assert!(last - first <= first / 4, "bucket {bucket}");
        }
    }
}
