//! Subscriptions to changes, indexed so that an event costs nothing for subscribers that are not
//! interested in it.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_base::resources::ResourceId;
use parking_lot::{Mutex, RwLock};

use crate::{Event, INDEXED_FIELDS, Object, Revision};

/// Selects the changes that a subscriber is notified of. By default, these are all changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interest {
    /// The other fields only have an effect if this one is set.
    pub resource: Option<ResourceId>,
    /// One namespace; empty for cluster-scoped objects.
    pub namespace: Option<Arc<str>>,
    /// A name, which only has an effect together with a namespace.
    pub name: Option<Arc<str>>,
    /// A value of an indexed field, such as (`spec.nodeName`, `n1`). Fields without an index are
    /// ignored.
    pub field: Option<(Arc<str>, Arc<str>)>,
    /// The keys and values of labels that all objects of interest have.
    pub labels: Vec<(Arc<str>, Arc<str>)>,
}

impl Interest {
    /// All objects of a resource.
    pub fn resource(resource: impl Into<ResourceId>) -> Self {
        Self { resource: Some(resource.into()), ..Self::default() }
    }

    /// The narrowest slot that receives everything of interest. It may receive more, so subscribers
    /// have to filter.
    fn slot(&self, table: &Table) -> Slot {
        let Some(resource) = self.resource.clone() else {
            return Slot::All;
        };
        if let (Some(namespace), Some(name)) = (&self.namespace, &self.name) {
            return Slot::Name(resource, Arc::clone(namespace), Arc::clone(name));
        }
        if let Some((field, value)) = &self.field
            && let Some(field) = INDEXED_FIELDS.iter().find(|indexed| **indexed == &**field)
        {
            return Slot::Field(resource, field, Arc::clone(value));
        }
        // Selectors often share a label, such as the name of their application. Choosing the
        // emptiest slot avoids such a label.
        let namespace = self.namespace.as_deref();
        let by_label = self.labels.iter().map(|it| Slot::label(&resource, namespace, it));
        let n_watches = |slot: &Slot| table.slots.get(slot).map_or(0, Subscribers::n_watches);
        if let Some(slot) = by_label.min_by_key(n_watches) {
            return slot;
        }
        match &self.namespace {
            Some(namespace) => Slot::Namespace(resource, Arc::clone(namespace)),
            None => Slot::Resource(resource),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Slot {
    All,
    Resource(ResourceId),
    Namespace(ResourceId, Arc<str>),
    Name(ResourceId, Arc<str>, Arc<str>),
    Field(ResourceId, &'static str, Arc<str>),
    /// The hash of a label, and of the namespace if the interest has one.
    Label(ResourceId, u64),
}

impl Slot {
    fn label(resource: &ResourceId, namespace: Option<&str>, label: &(Arc<str>, Arc<str>)) -> Self {
        let mut hasher = DefaultHasher::new();
        (namespace, label).hash(&mut hasher);
        Self::Label(resource.clone(), hasher.finish())
    }

    /// The slots of an object's labels.
    fn of_labels(object: &Object) -> impl Iterator<Item = Self> {
        let key = &object.key;
        object.header.labels.iter().flat_map(move |label| {
            [None, Some(&*key.namespace)].map(|it| Self::label(&key.resource, it, label))
        })
    }
}

/// Called after a change that matches the interest. Must not block, subscribe or unsubscribe.
pub type Waker = Arc<dyn Fn() + Send + Sync>;

/// A subscriber for watches. Unlike a `Waker`, it also learns from which revision to read.
pub trait Listener: Send + Sync {
    /// There is an event of interest after the given revision. Earlier events were announced by
    /// earlier calls.
    fn notify(&self, after: Revision);
    /// Runs a fan-out, which includes this listener, in a separate task.
    fn spawn_fan_out(&self, fan_out: FanOut);
}

/// The subscribers of one slot.
#[derive(Default)]
struct Subscribers {
    /// Sorted by id.
    wakers: Vec<(u64, Waker)>,
    watches: Option<Arc<Mutex<Watches>>>,
}

impl Subscribers {
    fn n_watches(&self) -> usize {
        let watches = self.watches.as_ref();
        watches.map_or(0, |watches| watches.lock().listeners.len())
    }
}

/// From this many watches in a slot, `apply` no longer notifies each of them itself, but hands them
/// to a `FanOut`.
const FAN_OUT_THRESHOLD: usize = 64;

#[derive(Default)]
struct Watches {
    /// Sorted by id.
    listeners: Vec<(u64, Arc<dyn Listener>)>,
    /// Whether a `FanOut` is notifying these listeners. Until it has finished, it also handles all
    /// new events.
    is_fanning_out: bool,
    /// The fan-out still has to announce the events after this revision.
    pending_after: Option<Revision>,
}

/// Notifies many watches of the same objects. It works in batches, so that other tasks can run in
/// between, and one notification covers all events that have been applied meanwhile.
pub struct FanOut {
    watches: Arc<Mutex<Watches>>,
    /// This round announces events after this revision.
    after: Revision,
    /// The id of the last listener that was notified in this round.
    last: Option<u64>,
}

impl FanOut {
    /// Begins a round for all new events. Returns false if there are none; the fan-out has then
    /// finished, and the next event creates another.
    pub fn begin_round(&mut self) -> bool {
        let mut watches = self.watches.lock();
        let pending_after = watches.pending_after.take();
        watches.is_fanning_out = pending_after.is_some();
        (self.after, self.last) = (pending_after.unwrap_or_default(), None);
        pending_after.is_some()
    }

    /// Notifies up to `max` further listeners of this round. Returns how many there were.
    pub fn notify_next(&mut self, max: usize) -> usize {
        let watches = self.watches.lock();
        let is_called = |(id, _): &(u64, Arc<dyn Listener>)| Some(*id) <= self.last;
        let start = watches.listeners.partition_point(is_called);
        let next: Vec<_> = watches.listeners[start..].iter().take(max).cloned().collect();
        drop(watches);
        for (id, listener) in &next {
            listener.notify(self.after);
            self.last = Some(*id);
        }
        next.len()
    }
}

/// The subscribers to notify about a set of events.
#[derive(Default)]
struct Recipients {
    wakers: Vec<(u64, Waker)>,
    /// Each listener, with the revision after which it has events to read.
    listeners: Vec<(Revision, Arc<dyn Listener>)>,
    fan_outs: Vec<(Arc<dyn Listener>, FanOut)>,
}

impl Recipients {
    /// Adds the subscribers of a slot, for events after a revision. Call it once for each slot.
    fn add(&mut self, subscribers: &Subscribers, after: Revision) {
        self.wakers.extend(subscribers.wakers.iter().cloned());
        let Some(shared) = &subscribers.watches else {
            return;
        };
        let mut watches = shared.lock();
        if !watches.is_fanning_out && watches.listeners.len() < FAN_OUT_THRESHOLD {
            self.add_listeners(&watches, after);
            return;
        }
        // If a revision is set already, it is older and must be kept.
        watches.pending_after.get_or_insert(after);
        if !watches.is_fanning_out
            && let Some((_, first)) = watches.listeners.first()
        {
            let fan_out = FanOut { watches: Arc::clone(shared), after, last: None };
            self.fan_outs.push((Arc::clone(first), fan_out));
            watches.is_fanning_out = true;
        }
    }

    fn add_listeners(&mut self, watches: &Watches, after: Revision) {
        let listeners = watches.listeners.iter();
        self.listeners.extend(listeners.map(|(_, listener)| (after, Arc::clone(listener))));
    }

    fn notify(mut self) {
        // Wakers are called in the order in which they have subscribed.
        self.wakers.sort_by_key(|(id, _)| *id);
        self.wakers.iter().for_each(|(_, waker)| waker());
        let listeners = self.listeners.iter();
        listeners.for_each(|(after, listener)| listener.notify(*after));
        let fan_outs = self.fan_outs.into_iter();
        fan_outs.for_each(|(first, fan_out)| first.spawn_fan_out(fan_out));
    }
}

fn remove<T>(subscribers: &mut Vec<(u64, T)>, id: u64) -> Option<T> {
    let idx = subscribers.binary_search_by_key(&id, |(id, _)| *id).ok()?;
    Some(subscribers.remove(idx).1)
}

#[derive(Default)]
struct Table {
    slots: HashMap<Slot, Subscribers>,
    next_id: u64,
    n_subscriptions: usize,
    /// The number of subscriptions in label slots, by resource. The events of other resources need
    /// no lookup for each of their labels.
    n_by_label: HashMap<ResourceId, usize>,
}

/// All subscriptions of a store.
#[derive(Default)]
pub(crate) struct Interests {
    table: RwLock<Table>,
    /// All subscribers have been notified of all events up to this revision, except for those in a
    /// fan-out.
    notified: AtomicU64,
}

impl Interests {
    pub(crate) fn subscribe(self: &Arc<Self>, interest: &Interest, waker: Waker) -> Subscription {
        self.insert(interest, |subscribers, id| {
            subscribers.wakers.push((id, waker));
            None
        })
    }

    pub(crate) fn listen(
        self: &Arc<Self>,
        interest: &Interest,
        listener: Arc<dyn Listener>,
    ) -> Subscription {
        self.insert(interest, |subscribers, id| {
            let watches = subscribers.watches.get_or_insert_default();
            watches.lock().listeners.push((id, listener));
            Some(Arc::clone(watches))
        })
    }

    fn insert(
        self: &Arc<Self>,
        interest: &Interest,
        add: impl FnOnce(&mut Subscribers, u64) -> Option<Arc<Mutex<Watches>>>,
    ) -> Subscription {
        let mut table = self.table.write();
        let slot = interest.slot(&table);
        if let Slot::Label(resource, _) = &slot {
            *table.n_by_label.entry(resource.clone()).or_default() += 1;
        }
        let id = table.next_id;
        table.next_id += 1;
        table.n_subscriptions += 1;
        let watches = add(table.slots.entry(slot.clone()).or_default(), id);
        Subscription { interests: Arc::clone(self), slot, id, watches }
    }

    /// Notifies each subscriber that is interested in any of these events, once. There are no other
    /// events up to `revision`.
    pub(crate) fn wake(&self, events: &[Event], revision: Revision) {
        if !events.is_empty() {
            self.recipients(events).notify();
        }
        self.notified.store(revision, Ordering::Release);
    }

    /// Notifies all subscribers, because the whole state was replaced. Each watch notices by its
    /// position that it has missed events.
    pub(crate) fn wake_all(&self) {
        let mut all = Recipients::default();
        let table = self.table.read();
        for subscribers in table.slots.values() {
            all.wakers.extend(subscribers.wakers.iter().cloned());
            if let Some(watches) = &subscribers.watches {
                all.add_listeners(&watches.lock(), 0);
            }
        }
        drop(table);
        all.notify();
    }

    fn recipients(&self, events: &[Event]) -> Recipients {
        let table = self.table.read();
        let mut recipients = Recipients::default();
        if table.slots.is_empty() {
            return recipients;
        }
        let mut added = HashSet::new();
        let mut last = None;
        for event in events {
            // A slot is added with its first event, so that its watches need not read the earlier
            // events of a large entry.
            let mut add_slot = |slot: Slot| {
                if let Some(found) = table.slots.get(&slot)
                    && added.insert(slot)
                {
                    recipients.add(found, event.revision.saturating_sub(1));
                }
            };
            let key = &event.object.key;
            let object = &*event.object;
            let previous = event.previous.as_deref();
            let resource = &key.resource;
            let namespace = &key.namespace;
            if last.replace((resource, namespace)) != Some((resource, namespace)) {
                add_slot(Slot::All);
                add_slot(Slot::Resource(resource.clone()));
                add_slot(Slot::Namespace(resource.clone(), Arc::clone(namespace)));
            }
            add_slot(Slot::Name(resource.clone(), Arc::clone(namespace), Arc::clone(&key.name)));
            for field in INDEXED_FIELDS {
                let old = previous.and_then(|it| it.header.field(field));
                let new = object.header.field(field);
                let moved = old.filter(|old| Some(*old) != new);
                for value in moved.into_iter().chain(new) {
                    add_slot(Slot::Field(resource.clone(), field, value.into()));
                }
            }
            if table.n_by_label.contains_key(resource) {
                let relabelled = previous.filter(|it| it.header.labels != object.header.labels);
                let states = relabelled.into_iter().chain([object]);
                states.flat_map(Slot::of_labels).for_each(add_slot);
            }
        }
        recipients
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        let table = self.table.read();
        let count = |subscribers: &Subscribers| subscribers.wakers.len() + subscribers.n_watches();
        assert_eq!(table.slots.values().map(count).sum::<usize>(), table.n_subscriptions);
        table.n_subscriptions
    }
}

/// A subscription. Dropping it ends the notifications.
pub struct Subscription {
    interests: Arc<Interests>,
    slot: Slot,
    id: u64,
    /// The list that contains this subscription, if it is a watch.
    watches: Option<Arc<Mutex<Watches>>>,
}

impl Subscription {
    /// The subscriber has been notified of all events up to this revision. Returns 0 if that is
    /// unknown because notifications are still running.
    pub fn notified(&self) -> Revision {
        // Read first: if a fan-out has not announced this revision yet, its flag is still set
        // below.
        let notified = self.interests.notified.load(Ordering::Acquire);
        let watches = self.watches.as_ref();
        if watches.is_some_and(|watches| watches.lock().is_fanning_out) { 0 } else { notified }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut table = self.interests.table.write();
        let Some(subscribers) = table.slots.get_mut(&self.slot) else {
            return;
        };
        // The subscriber's destructor may run arbitrary code, so drop it after releasing the lock.
        let waker = remove(&mut subscribers.wakers, self.id);
        let watches = self.watches.as_ref();
        let listener = watches.and_then(|watches| remove(&mut watches.lock().listeners, self.id));
        if subscribers.wakers.is_empty() && subscribers.n_watches() == 0 {
            table.slots.remove(&self.slot);
        }
        debug_assert!(
            waker.is_some() || listener.is_some(),
            "a subscription is in the table until it is dropped"
        );
        table.n_subscriptions -= 1;
        if let Slot::Label(resource, _) = &self.slot
            && let Some(count) = table.n_by_label.get_mut(resource)
        {
            *count -= 1;
            if *count == 0 {
                table.n_by_label.remove(resource);
            }
        }
        drop(table);
        drop((waker, listener));
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("slot", &self.slot).finish_non_exhaustive()
    }
}
