//! Concurrent reads return only entries that were really appended, without gaps.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

/// Three readers run while the log grows, is purged at the front and truncated at the back. The cache holds only a
/// small part of the log, so that the readers also read from disk.
#[test]
fn concurrent_readers_see_contiguous_entries() {
    let (_dir, log) = new_log(LogOptions { cache_bytes: 500, ..small() });
    let stop = Arc::new(AtomicBool::new(false));
    let readers = [(); 3].map(|()| {
        let (log, stop) = (log.clone(), Arc::clone(&stop));
        std::thread::spawn(move || read_until(&log, &stop))
    });
    let (mut next, mut term) = (0, 1);
    for round in 0..400_u64 {
        let entries = (next..next + 1 + round % 4).map(|index| written(term, index)).collect::<Vec<_>>();
        next += entries.len() as u64;
        let outcome = start(|done| log.append(entries, done).unwrap());
        if round % 5 == 0 {
            outcome.wait().unwrap();
        }
        if round % 11 == 10 {
            next -= 2;
            term += 1;
            log.truncate_after(Some(at(next - 1)), Box::new(|outcome| outcome.unwrap()));
        }
        if round % 23 == 22 {
            let upto = log.id_at(at(next - 15)).unwrap();
            log.purge(upto, Box::new(|outcome| outcome.unwrap()));
        }
    }
    stop.store(true, Ordering::SeqCst);
    let read: usize = readers.into_iter().map(|reader| reader.join().unwrap()).sum();
    assert!(read > 100, "only {read} entries were read");
}

fn read_until(log: &Log, stop: &AtomicBool) -> usize {
    let mut read = 0;
    while !stop.load(Ordering::SeqCst) {
        let first = log.first_index();
        match log.read(first, at(first.get() + 40), 3000) {
            Ok(entries) => {
                for (entry, index) in entries.iter().zip(first.get()..) {
                    assert_eq!(*entry, written(entry.id.term.get(), index));
                }
                read += entries.len();
            }
            Err(LogError::Purged { .. }) => {}
            Err(other) => panic!("{other}"),
        }
    }
    read
}

#[test]
fn the_cache_stays_within_its_limit_and_misses_are_read_from_disk() {
    let (_dir, log) = new_log(LogOptions { cache_bytes: 1000, ..small() });
    for index in 0..50 {
        log.append_now(vec![written(1, index)]).unwrap();
        assert!(log.stats().cached_bytes <= 1000);
    }
    assert_eq!(log.everything(), (0..50).map(|index| written(1, index)).collect::<Vec<_>>());
}

/// The test expects two syncs. The first is for the vote that `block_writer` saves. The second is for all 100 appends.
#[test]
fn queued_calls_share_one_sync() {
    let (_dir, log) = new_log(LogOptions { first_segment_bytes: 1 << 20, ..small() });
    let go = block_writer(&log);
    let append = |index| start(|done| log.append(vec![written(1, index)], done).unwrap());
    let outcomes: Vec<_> = (0..100).map(append).collect();
    go.send(()).unwrap();
    outcomes.into_iter().for_each(|outcome| outcome.wait().unwrap());
    let stats = log.stats();
    assert_eq!((stats.fsyncs, stats.writes, stats.appends, stats.entries), (2, 2, 100, 100));
}
