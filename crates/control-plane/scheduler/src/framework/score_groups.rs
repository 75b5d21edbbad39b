//! Groups nodes that would all get the same score, such as the nodes of a zone without pods of a
//! Deployment. Of thousands of nodes, only one of each group has to be scored.

use crate::cache::topology_column::TopologyColumn;

/// The score of a node that has failed a filter.
pub const INFEASIBLE: i32 = i32::MIN;
/// Maximum number of groups. If there would be more, every node is scored.
const MAX_GROUPS: usize = 4096;

/// A partition of the nodes into groups with equal scores.
pub struct ScoreGroups {
    by_slot: Vec<u32>,
    /// The exclusive upper bound of group ids.
    n_groups: usize,
}

impl ScoreGroups {
    /// All nodes in one group.
    pub fn one(n_slots: usize) -> Self {
        Self { by_slot: vec![0; n_slots], n_groups: 1 }
    }

    /// Every node in its own group.
    pub fn each(n_slots: usize) -> Self {
        Self { by_slot: (0..n_slots as u32).collect(), n_groups: n_slots }
    }

    /// Splits the groups by one number per slot, each below `n_numbers`. Returns false if that
    /// makes too many groups, in which case `self` must not be used any more.
    pub fn split(&mut self, n_numbers: usize, numbers: impl Iterator<Item = u32>) -> bool {
        self.n_groups = self.n_groups.saturating_mul(n_numbers);
        if self.n_groups > MAX_GROUPS {
            return false;
        }
        for (group, number) in self.by_slot.iter_mut().zip(numbers) {
            *group = *group * n_numbers as u32 + number;
        }
        true
    }

    /// Splits the groups by topology domain.
    pub fn split_by_domain(&mut self, column: &TopologyColumn) -> bool {
        let ids = column.ids.iter().map(|id| id.wrapping_add(1)); // 0 for `NO_DOMAIN`
        self.split(column.n_domain_ids() + 1, ids)
    }

    /// The slot with the highest of these scores in each group.
    pub fn leaders(&self, slots: &[u32], scores: &[i32]) -> Vec<u32> {
        let mut leaders = vec![(INFEASIBLE, 0); self.n_groups];
        for slot in slots {
            let score = scores[*slot as usize];
            let leader = &mut leaders[self.group(*slot)];
            if score > leader.0 {
                *leader = (score, *slot);
            }
        }
        leaders.retain(|(score, _)| *score != INFEASIBLE);
        leaders.into_iter().map(|(_, slot)| slot).collect()
    }

    /// Returns a predicate for slots that tie with one of `leaders`: they have the same group and
    /// the same score.
    pub fn equals(&self, leaders: &[u32], scores: &[i32]) -> impl Fn(&u32) -> bool {
        let mut best_scores = vec![INFEASIBLE; self.n_groups];
        for leader in leaders {
            best_scores[self.group(*leader)] = scores[*leader as usize];
        }
        move |slot| scores[*slot as usize] == best_scores[self.group(*slot)]
    }

    fn group(&self, slot: u32) -> usize {
        self.by_slot[slot as usize] as usize
    }
}
