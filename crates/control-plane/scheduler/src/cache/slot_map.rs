//! A map from node slots to values that few nodes have. It is a sorted list, which is small and
//! fast to iterate over.
#[derive(Debug, Clone)]
pub struct SlotMap<T>(Vec<(u32, T)>);

impl<T> Default for SlotMap<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Copy> SlotMap<T> {
    fn find(&self, slot: u32) -> Result<usize, usize> {
        self.0.binary_search_by_key(&slot, |(key, _)| *key)
    }

    pub fn get(&self, slot: usize) -> Option<T> {
        let idx = self.find(slot as u32).ok()?;
        Some(self.0[idx].1)
    }

    pub fn set(&mut self, slot: usize, value: Option<T>) {
        match (self.find(slot as u32), value) {
            (Ok(idx), Some(value)) => self.0[idx].1 = value,
            (Err(idx), Some(value)) => self.0.insert(idx, (slot as u32, value)),
            (Ok(idx), None) => drop(self.0.remove(idx)),
            (Err(_), None) => {}
        }
    }

    /// All values, by ascending slot.
    pub fn iter(&self) -> impl Iterator<Item = (usize, T)> + '_ {
        self.0.iter().map(|(slot, value)| (*slot as usize, *value))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}
