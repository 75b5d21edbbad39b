//! Groups nodes that would all get the same score, such as the nodes of a zone without pods of a Deployment. Of thousands of
//! nodes, only one of each group has to be scored.

use crate::class::NEVER;
use crate::column::Column;

/// Kinds at most. Where there would be more, each node is scored.
const KINDS: usize = 4096;

/// Kinds of nodes.
pub struct Kinds {
    by_slot: Vec<u32>,
    /// Kinds lie below this.
    n_kinds: usize,
}

impl Kinds {
    /// All alike.
    pub fn one(n_slots: usize) -> Self {
        Self {
            by_slot: vec![0; n_slots],
            n_kinds: 1,
        }
    }

    /// Every node in its own group.
    pub fn each(n_slots: usize) -> Self {
        Self {
            by_slot: (0..n_slots as u32).collect(),
            n_kinds: n_slots,
        }
    }

    /// Parts them by a number for each slot, all below `n_numbers`. False if that made too many kinds: then they are of
    /// no use any more.
    pub fn part(&mut self, n_numbers: usize, numbers: impl Iterator<Item = u32>) -> bool {
        self.n_kinds = self.n_kinds.saturating_mul(n_numbers);
        if self.n_kinds > KINDS {
            return false;
        }
        for (kind, number) in self.by_slot.iter_mut().zip(numbers) {
            *kind = *kind * n_numbers as u32 + number;
        }
        true
    }

    /// Parts them by a label.
    pub fn part_by(&mut self, column: &Column) -> bool {
        let ids = column.ids.iter().map(|id| id.wrapping_add(1)); // 0 for `NO_DOMAIN`
        self.part(column.n_values() + 1, ids)
    }

    /// The best slot of each kind, by these scores.
    pub fn leaders(&self, slots: &[u32], scores: &[i32]) -> Vec<u32> {
        let mut leaders = vec![(NEVER, 0); self.n_kinds];
        for slot in slots {
            let score = scores[*slot as usize];
            let leader = &mut leaders[self.of(*slot)];
            if score > leader.0 {
                *leader = (score, *slot);
            }
        }
        leaders.retain(|(score, _)| *score != NEVER);
        leaders.into_iter().map(|(_, slot)| slot).collect()
    }

    /// Asks of a slot whether it is as good as one of these leaders: of its kind, and with its score.
    pub fn equals(&self, leaders: &[u32], scores: &[i32]) -> impl Fn(&u32) -> bool {
        let mut wanted = vec![NEVER; self.n_kinds];
        for leader in leaders {
            wanted[self.of(*leader)] = scores[*leader as usize];
        }
        move |slot| scores[*slot as usize] == wanted[self.of(*slot)]
    }

    fn of(&self, slot: u32) -> usize {
        self.by_slot[slot as usize] as usize
    }
}
