//! Tests that count allocations. They replace the global allocator, so they have their own program.

mod allocations;
mod write_costs;
