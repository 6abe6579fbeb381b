//! The inputs of `tercet import`: files of all formats, manifests, and the replication stream.

use std::io::Cursor;

use tercet_commands::rdb::dump;
use tercet_commands::rdb::file::read_dump;
use tercet_common::UnixMillis;
use tercet_formats::replication::{self, Command, Position, Start};
use tercet_formats::{Dataset, Entry, Part, manifest_file_names};

use crate::store::VALUE_BYTES_MAX;

const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

/// Fuzzes the reader of RDB, AOF, JSON lines, and gzip of these. A refusal must say where; a file that passes the check
/// must be read to its end; and each of its values must be fit to be sent to a cluster.
pub(super) fn file(input: &[u8]) {
    let part = Part::new("input", Cursor::new(input.to_vec())).expect("memory can be read");
    let dataset = match Dataset::check(vec![part], VALUE_BYTES_MAX, &|_| {}) {
        Ok(dataset) => dataset,
        Err(error) => {
            let message = format!("{error:#}");
            return assert!(message.contains("at byte ") || message.ends_with("it is empty"), "{message}");
        }
    };
    let read = dataset.read(NOW, &|_| {}, |entry| {
        if let Entry::Record(record) = entry {
            let back = read_dump(&dump(&record.value), usize::MAX).expect("a value can be restored");
            assert_eq!(back.data_type(), record.value.data_type());
        }
        Ok(())
    });
    read.expect("the check has passed");
}

/// Fuzzes the parser of AOF manifests, and checks that no file name leads out of the directory.
pub(super) fn manifest(input: &[u8]) {
    for name in manifest_file_names(input).unwrap_or_default() {
        assert!(!name.is_empty() && !name.contains(&b'/') && name != b"..");
    }
}

/// Fuzzes the reader of the replication stream, and checks that its offset counts exactly the bytes of whole commands.
pub(super) fn replication(mut input: &[u8]) {
    let asked = Position { history: "id".to_owned(), offset: 0, database: 0 };
    let Ok(Start::Continued(mut position) | Start::Fresh(mut position)) =
        replication::start(&mut input, Some(&asked))
    else {
        return;
    };
    let (start, len) = (position.offset, input.len());
    while let Ok(command) = Command::read(&mut input, &mut position, VALUE_BYTES_MAX) {
        assert_eq!(position.offset, start.saturating_add((len - input.len()) as u64));
        assert!(command.effect.written_keys(position.database).len() < command.words.len());
        for (_, carried) in command.carried(position.database, VALUE_BYTES_MAX).unwrap_or_default() {
            assert!(!replication::is_wrapper(&carried.words));
        }
    }
}
