//! Reads all objects of a database. Several threads take turns to read a chunk of records, and
//! decode their chunks at the same time: decoding is most of what a replica with many objects does
//! before it can serve.

use std::num::NonZero;
use std::path::Path;
use std::thread;

use kontiki_state::Object;
use parking_lot::Mutex;
use rocksdb::DB;

use super::record;
use crate::range::{self, Pair};
use crate::{Encryptor, Error};

/// Records that a thread takes at once.
const CHUNK: usize = 256;
/// More threads would only wait for their turn to read.
const THREADS: usize = 4;

/// All objects, in the order of their records.
pub(super) fn read_objects(
    db: &DB,
    path: &Path,
    encryptor: &Encryptor,
) -> Result<Vec<Object>, Error> {
    let records = Mutex::new(range::read(db, record::START, record::END).enumerate().fuse());
    let work = || {
        let mut chunks = Vec::new();
        loop {
            let chunk: Vec<_> = records.lock().by_ref().take(CHUNK).collect();
            let Some(&(first_idx, _)) = chunk.first() else {
                return Ok::<_, Error>(chunks);
            };
            let objects = chunk
                .into_iter()
                .map(|(_, pair)| decode(&pair.map_err(Error::database(path))?, path, encryptor));
            chunks.push((first_idx, objects.collect::<Result<Vec<_>, _>>()?));
        }
    };
    let n_threads = thread::available_parallelism().map_or(1, NonZero::get);
    let mut chunks = thread::scope(|scope| {
        let helpers: Vec<_> = (1..n_threads.min(THREADS)).map(|_| scope.spawn(work)).collect();
        let mut chunks = work()?;
        for helper in helpers {
            chunks.extend(helper.join().expect("decoding does not panic")?);
        }
        Ok::<_, Error>(chunks)
    })?;
    chunks.sort_unstable_by_key(|(first_idx, _)| *first_idx);
    Ok(chunks.into_iter().flat_map(|(_, chunk)| chunk).collect())
}

fn decode((key, value): &Pair, path: &Path, encryptor: &Encryptor) -> Result<Object, Error> {
    let object = record::decode(encryptor, path, key, value)?;
    if !record::is_up_to_date(encryptor, key, value) {
        encryptor.mark_stale();
    }
    Ok(object)
}
