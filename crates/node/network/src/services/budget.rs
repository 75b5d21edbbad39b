//! Keeps the rules of a Service linear in its size. A node needs an entry for each combination of a
//! port, an address and an endpoint. Beyond a budget, it uses only some endpoints of each port, and
//! different nodes use different ones.

/// The budget of a Service: the base number of entries, the entries that each of its ports and
/// endpoints adds, and the maximum.
const BASE_ENTRIES: usize = 32_768;
const ENTRIES_PER_ITEM: usize = 16;
pub const MAX_ENTRIES: usize = 131_072;
/// With session affinity, each endpoint of each port needs its own set in the kernel. The time to
/// create a set grows with the number of sets.
pub const MAX_AFFINITY_SETS: usize = 2048;

/// The entries for a Service with this many ports and endpoints together.
pub fn entries(n_items: usize) -> usize {
    (BASE_ENTRIES + ENTRIES_PER_ITEM * n_items).min(MAX_ENTRIES)
}
