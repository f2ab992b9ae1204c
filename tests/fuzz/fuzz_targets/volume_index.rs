//! The list of a volume's files, from another node or from a backup.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_web::volume::Index;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(index) = Index::decode(bytes) {
        assert!(index.chunks().count() <= bytes.len());
        assert_eq!(Index::decode(&index.encode()).unwrap(), index);
    }
});
