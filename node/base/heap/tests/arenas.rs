//! A program of its own, because glibc fixes the limit when a thread first needs an arena.
#![cfg(target_env = "gnu")]

use std::collections::HashSet;
use std::sync::Barrier;
use std::thread;

/// The heap of each arena but the first is aligned to this size.
const HEAP_BYTES: usize = 64 << 20;

#[test]
fn many_threads_share_one_arena_for_each_cpu() {
    rung_heap::limit_arenas();
    let arenas = thread::available_parallelism().unwrap().get().max(2);
    let all_running = Barrier::new(arenas * 4);
    let allocate = || {
        let block = vec![1_u8; 2000];
        all_running.wait();
        block.as_ptr().addr() / HEAP_BYTES
    };
    let heaps: HashSet<_> = thread::scope(|scope| {
        let threads = Vec::from_iter((0..arenas * 4).map(|_| scope.spawn(allocate)));
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    });
    // The first arena can cross a boundary.
    assert!(heaps.len() <= arenas + 1, "{} heaps for {arenas} arenas", heaps.len());
}
