//! Tests of streams: random operations against a model, damaged elements, and the stored form.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::super::elements::tests::{check_elements, take_edits};
use super::super::{Collection, Damaged};
use super::*;
use crate::UnixMillis;
use crate::encoding::parse_records;

fn id(ms: u64) -> StreamId {
    StreamId { ms, seq: 0 }
}

fn entry(ms: u64) -> StreamEntry {
    StreamEntry::new(id(ms), &[Bytes::from("field"), Bytes::from(ms.to_string())])
}

fn receipt(producer: &[u8], message: &[u8], ms: u64) -> Receipt {
    Receipt { producer: producer.to_vec().into(), message: message.to_vec().into(), id: id(ms) }
}

#[derive(Clone, Debug)]
enum StreamOperation {
    Add(u64),
    Remove(u64),
    Trim(usize),
    Create(u8),
    Destroy(u8),
    Join(u8, u8),
    Leave(u8, u8),
    Hold(u8, u8, u64),
    Release(u8, u64),
    Nack(u8, u64),
    IndexTimes,
    Receive(u8, u8, u64),
    Prune(i64),
    ClearReceipts,
}

fn any_step() -> impl Strategy<Value = StreamOperation> {
    let (group, consumer, ms) = (0_u8..3, 0_u8..4, 0_u64..60);
    prop_oneof![
        4 => (1_u64..3).prop_map(StreamOperation::Add),
        2 => ms.clone().prop_map(StreamOperation::Remove),
        1 => (0_usize..9).prop_map(StreamOperation::Trim),
        2 => group.clone().prop_map(StreamOperation::Create),
        1 => group.clone().prop_map(StreamOperation::Destroy),
        4 => (group.clone(), consumer.clone()).prop_map(|(g, c)| StreamOperation::Join(g, c)),
        1 => (group.clone(), consumer.clone()).prop_map(|(g, c)| StreamOperation::Leave(g, c)),
        12 => (group.clone(), consumer, ms.clone()).prop_map(|(g, c, ms)| StreamOperation::Hold(g, c, ms)),
        4 => (group.clone(), ms.clone()).prop_map(|(g, ms)| StreamOperation::Release(g, ms)),
        2 => (group, ms.clone()).prop_map(|(g, ms)| StreamOperation::Nack(g, ms)),
        1 => Just(StreamOperation::IndexTimes),
        6 => (0_u8..3, 0_u8..9, ms).prop_map(|(p, m, ms)| StreamOperation::Receive(p, m, ms)),
        1 => (100_000_i64..100_060).prop_map(StreamOperation::Prune),
        1 => Just(StreamOperation::ClearReceipts),
    ]
}

/// The expected state of a stream's groups: for each group its consumers, and for each consumer the ids of its
/// pending entries.
type Model = BTreeMap<u8, BTreeMap<u8, BTreeSet<u64>>>;
/// The consumer that holds nacked entries in the model.
const NOBODY: u8 = 9;

fn take(stream: &mut Stream, model: &mut Model, step: StreamOperation) -> Option<()> {
    let now = UnixMillis(7);
    let number = |stream: &Stream, group: u8| stream.group(&[group]).map(|group| group.number);
    match step {
        StreamOperation::Add(more) => assert!(stream.add(entry(stream.counters().last_id.ms + more))),
        StreamOperation::Remove(ms) => assert_eq!(stream.get(id(ms)).is_some(), stream.remove(id(ms))),
        StreamOperation::Trim(count) => stream.trim(count),
        StreamOperation::Create(group) => {
            let is_new = !model.contains_key(&group);
            assert_eq!(stream.create_group(Bytes::from(vec![group]), id(1), None), is_new);
            model.entry(group).or_default().entry(NOBODY).or_default();
        }
        StreamOperation::Destroy(group) => {
            model.remove(&group)?;
            stream.destroy_group(number(stream, group)?);
        }
        StreamOperation::Join(group, consumer) => {
            let consumers = model.get_mut(&group)?;
            let is_new = !consumers.contains_key(&consumer);
            let group = number(stream, group)?;
            assert_eq!(stream.consumer(group, &[consumer]).is_none(), is_new);
            stream.see_consumer(group, &Bytes::from(vec![consumer]), now);
            consumers.entry(consumer).or_default();
        }
        StreamOperation::Leave(group, consumer) => {
            let held = model.get_mut(&group)?.remove(&consumer)?;
            let consumer = stream.consumer(number(stream, group)?, &[consumer])?.number;
            assert_eq!(stream.remove_consumer(consumer), held.len());
        }
        StreamOperation::Hold(group, consumer, ms) => {
            let consumers = model.get_mut(&group)?;
            consumers.get(&consumer)?;
            consumers.values_mut().for_each(|held| held.retain(|id| *id != ms));
            consumers.get_mut(&consumer)?.insert(ms);
            let group = number(stream, group)?;
            let consumer = stream.consumer(group, &[consumer])?.number;
            let delivered_at = UnixMillis((ms * consumer % 7) as i64);
            stream.hold(Pending { group, id: id(ms), consumer, delivered_at, deliveries: 1 });
        }
        StreamOperation::Release(group, ms) => {
            let was_held = model.get_mut(&group)?.values_mut().any(|held| held.remove(&ms));
            assert_eq!(stream.release(number(stream, group)?, id(ms)).is_some(), was_held);
        }
        StreamOperation::Nack(group, ms) => {
            let consumers = model.get_mut(&group)?;
            consumers.values_mut().for_each(|held| held.retain(|id| *id != ms));
            consumers.get_mut(&NOBODY)?.insert(ms);
            let group = number(stream, group)?;
            stream.nack(group, id(ms), 1);
            let latest = stream.pending_by_time(group).take_while(Pending::is_nacked).last();
            assert_eq!(latest.map(|pending| pending.id), Some(id(ms)));
        }
        StreamOperation::IndexTimes => stream.add_time_index(),
        StreamOperation::Receive(producer, message, ms) => {
            stream.add_receipt(&receipt(&vec![0; producer.into()], &[message], ms));
            assert_eq!(stream.receipt(&vec![0; producer.into()], &[message], now), Some(id(ms)));
        }
        StreamOperation::Prune(now) => {
            let now = UnixMillis(now);
            let is_live =
                |receipt: &Receipt| stream.receipt(&receipt.producer, &receipt.message, now).is_some();
            let live: Vec<Receipt> = stream.receipts().filter(is_live).collect();
            let producers: BTreeSet<_> = live.iter().map(|receipt| &receipt.producer).collect();
            let before = stream.receipts().len();
            stream.prune_receipts(now);
            assert_eq!(
                (stream.receipt_count(now), stream.producer_count(now)),
                (live.len(), producers.len())
            );
            assert!(before == live.len() || stream.receipts().len() < before);
        }
        StreamOperation::ClearReceipts => {
            stream.clear_receipts();
            assert_eq!(stream.receipts().len(), 0);
        }
    }
    Some(())
}

fn elements(stream: &Stream) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    stream.visit(0, &mut |name, data| {
        all.push((name.to_vec(), data.to_vec()));
        false
    });
    all
}

fn held(stream: &Stream) -> Model {
    let ids = |consumer: Consumer| {
        let held: BTreeSet<u64> = stream.held_by(consumer.number, StreamId::MIN).map(|id| id.ms).collect();
        let is_ours = |ms: &u64| stream.pending(consumer.group, id(*ms)).unwrap().consumer == consumer.number;
        assert!(held.iter().all(is_ours));
        (consumer.name[0], held)
    };
    let consumers = |group: Group| {
        let nacked = stream.pending_from(group.number, StreamId::MIN).filter(Pending::is_nacked);
        let nacked: BTreeSet<u64> = nacked.map(|pending| pending.id.ms).collect();
        assert_eq!(stream.nacked_count(group.number), nacked.len());
        (group.name[0], stream.consumers(group.number).map(ids).chain([(NOBODY, nacked)]).collect())
    };
    stream.groups().map(consumers).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_stream_behaves_like_its_model_and_its_edits_replay(
        steps in prop::collection::vec(any_step(), 0..150),
        split in any::<prop::sample::Index>(),
    ) {
        let (mut stream, mut model) = (Stream::default(), Model::new());
        let split = split.index(steps.len() + 1);
        let mut before = stream.clone();
        for (nth, step) in steps.into_iter().enumerate() {
            if nth == split {
                take_edits(&mut stream);
                before = stream.clone();
            }
            take(&mut stream, &mut model, step);
        }
        prop_assert_eq!(held(&stream), model.clone());
        let pending = |group: Group| stream.pending_from(group.number, StreamId::MIN).len();
        let modelled = model.values().flat_map(BTreeMap::values).map(BTreeSet::len);
        prop_assert_eq!(stream.groups().map(pending).sum::<usize>(), modelled.sum::<usize>());
        for group in stream.groups().filter(|_| stream.has_time_index()) {
            let mut sorted: Vec<_> = stream.pending_from(group.number, StreamId::MIN).collect();
            sorted.sort_by_key(|pending| pending.delivered_at);
            prop_assert_eq!(stream.pending_by_time(group.number).collect::<Vec<_>>(), sorted);
        }
        check_elements(&before, &mut stream);
    }

    #[test]
    fn damaged_elements_are_refused(
        tag in 0_u8..9,
        name in prop::collection::vec(any::<u8>(), 0..26),
        data in prop::collection::vec(any::<u8>(), 0..60),
    ) {
        let mut stream = Stream::default();
        let name = [&[tag], &name[..]].concat();
        if stream.put(&name, &data).is_ok() {
            prop_assert!(elements(&stream).contains(&(name, data)));
        }
    }
}

#[test]
fn a_change_touches_few_elements() {
    let mut stream = Stream::default();
    (1..=1_000).for_each(|ms| assert!(stream.add(entry(ms))));
    stream.create_group(Bytes::from("group"), id(0), None);
    stream.see_consumer(1, &Bytes::from("consumer"), UnixMillis(1));
    take_edits(&mut stream);
    stream.add(entry(1_001));
    assert_eq!(parse_records(&take_edits(&mut stream).unwrap()).unwrap().len(), 2);
    stream.hold(Pending { group: 1, id: id(5), consumer: 2, delivered_at: UnixMillis(1), deliveries: 1 });
    assert_eq!(parse_records(&take_edits(&mut stream).unwrap()).unwrap().len(), 1);
}

#[test]
fn ids_only_grow() {
    let mut stream = Stream::default();
    assert!(!stream.add(entry(0)));
    assert!(stream.add(entry(5)));
    assert!(!stream.add(entry(5)));
    assert!(stream.remove(id(5)));
    assert!(!stream.add(entry(4)));
    assert_eq!(stream.counters(), StreamCounters { last_id: id(5), max_deleted_id: id(5), entries_added: 1 });
}

#[test]
fn dangling_references_are_refused() {
    let mut whole = Stream::default();
    whole.create_group(Bytes::from("group"), id(0), None);
    whole.see_consumer(1, &Bytes::from("consumer"), UnixMillis(1));
    whole.hold(Pending { group: 1, id: id(5), consumer: 2, delivered_at: UnixMillis(1), deliveries: 1 });
    let elements = elements(&whole);
    for missing in 0..elements.len() - 1 {
        let mut rest: Vec<_> = elements.iter().map(|(name, data)| (&name[..], Some(&data[..]))).collect();
        rest.remove(missing);
        assert_eq!(Stream::replay(rest), Err(Damaged));
    }
}

#[test]
fn a_producer_keeps_its_latest_receipts() {
    let mut stream = Stream::default();
    stream.set_idempotence(Idempotence { receipts_max: 2, ..Idempotence::default() });
    let all =
        [receipt(b"p", b"c", 1), receipt(b"pq", b"c", 2), receipt(b"p", b"b", 3), receipt(b"p", b"a", 4)];
    all.iter().for_each(|receipt| stream.add_receipt(receipt));
    assert!(stream.receipts().eq([2, 3, 1].map(|nth| all[nth].clone())));
    assert_eq!(stream.idempotence().map(|idempotence| idempotence.added), Some(4));
}

/// A stream with an entry, and a group whose consumer holds it.
fn plain() -> Stream {
    let mut stream = Stream::default();
    stream.add(entry(5));
    stream.create_group(Bytes::from("g"), id(5), Some(1));
    stream.see_consumer(1, &Bytes::from("c"), UnixMillis(7));
    stream.hold(Pending { group: 1, id: id(5), consumer: 2, delivered_at: UnixMillis(7), deliveries: 1 });
    stream
}

/// Checks that the elements on these lines, in hexadecimal, are the stream's stored form.
#[track_caller]
fn check_stored(stream: &Stream, lines: &[&str]) {
    let bytes = |hex: &str| -> Vec<u8> {
        let byte = |word: &str, at: usize| u8::from_str_radix(&word[at..at + 2], 16).unwrap();
        let word = |word: &str| match word.strip_prefix('#') {
            Some(number) => u64::from_str_radix(number, 16).unwrap().to_be_bytes().to_vec(),
            None => (0..word.len()).step_by(2).map(|at| byte(word, at)).collect(),
        };
        hex.split_whitespace().flat_map(word).collect()
    };
    let element = |line: &&str| line.split_once(':').map(|(name, data)| (bytes(name), bytes(data))).unwrap();
    let stored: Vec<_> = lines.iter().map(element).collect();
    assert_eq!(elements(stream), stored);
    let records = stored.iter().map(|(name, data)| (&name[..], Some(&data[..]))).collect();
    assert_eq!(Stream::replay(records).as_ref(), Ok(stream));
    let trees = stream.trees().into_iter().cloned().collect();
    assert_eq!(Stream::from_root(&stream.header(), trees).as_ref(), Ok(stream));
}

/// Compares the stored elements with fixed bytes in hexadecimal, where `#` marks a number of 8 bytes.
#[test]
fn the_stored_form_never_changes() {
    let (entry, group, consumer) =
        ("01 #5 #0: 056669656c64 0135", "02 #1: #5 #0 #1 67", "03 #2: #1 #7 #ffffffffffffffff 63");
    let held = "04 #1 #5 #0: #2 #7 #1";
    let mut stream = plain();
    check_stored(&stream, &["00: #5 #0 #0 #0 #1 #2", entry, group, consumer, held]);
    assert_eq!(stream.trees().len(), 5);

    stream.nack(1, id(4), 9);
    stream.add_receipt(&receipt(b"p", b"m", 5));
    let (counters, nacked) = ("00: #5 #0 #0 #0 #1 #3", "04 #1 #4 #0: #1 #8000000000000003 #9");
    let (limits, receipt) = ("06: #64 #64 #1 #0", "07 #1 70 6d: #5 #0");
    check_stored(&stream, &[counters, entry, group, consumer, "05:", limits, receipt, nacked, held]);
    let keys = [
        "00",
        "01 0000000000000001 0000000000000003 00000000000000040000000000000000",
        "01 0000000000000001 8000000000000007 00000000000000050000000000000000",
        "02 00000000000000050000000000000000 000000000000000170 6d",
        "03 000000000000000170 00000000000000050000000000000000 6d",
    ];
    let hex = |key: &[u8]| key.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert!(stream.indexes.iter().map(|item| hex(item.key())).eq(keys.map(|key| key.replace(' ', ""))));
}
